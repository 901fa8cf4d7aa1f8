// A short life of a collection with Milvus' SDK for Go. Arguments: HOST:PORT, and gzip or plain.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/milvus-io/milvus/client/v2/entity"
	"github.com/milvus-io/milvus/client/v2/index"
	milvus "github.com/milvus-io/milvus/client/v2/milvusclient"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
)

const rows = 200

type life struct {
	ctx    context.Context
	client *milvus.Client
	name   string
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(step string, got, wanted any) {
	if !reflect.DeepEqual(got, wanted) {
		log.Panicf("%s: %v, and not %v", step, got, wanted)
	}
}

func (l life) create() {
	schema := entity.NewSchema().
		WithField(entity.NewField().WithName("id").WithDataType(entity.FieldTypeInt64).WithIsPrimaryKey(true)).
		WithField(entity.NewField().WithName("title").WithDataType(entity.FieldTypeVarChar).WithMaxLength(32)).
		WithField(entity.NewField().WithName("vector").WithDataType(entity.FieldTypeFloatVector).WithDim(2))
	check(l.client.CreateCollection(l.ctx, milvus.NewCreateCollectionOption(l.name, schema)))
	described := must(l.client.DescribeCollection(l.ctx, milvus.NewDescribeCollectionOption(l.name)))
	expect("describe", len(described.Schema.Fields), 3)
}

func (l life) insert() {
	var ids []int64
	var titles []string
	var vectors [][]float32
	for id := range int64(rows) {
		ids = append(ids, id)
		titles = append(titles, fmt.Sprint("book ", id))
		vectors = append(vectors, []float32{float32(id), 0})
	}
	columns := milvus.NewColumnBasedInsertOption(l.name).
		WithInt64Column("id", ids).
		WithVarcharColumn("title", titles).
		WithFloatVectorColumn("vector", 2, vectors)
	expect("insert", must(l.client.Insert(l.ctx, columns)).InsertCount, int64(rows))
}

func (l life) flush() {
	check(must(l.client.Flush(l.ctx, milvus.NewFlushOption(l.name))).Await(l.ctx))
	statistics := must(l.client.GetCollectionStats(l.ctx, milvus.NewGetCollectionStatsOption(l.name)))
	expect("statistics", statistics["row_count"], fmt.Sprint(rows))
}

func (l life) load() {
	flat := milvus.NewCreateIndexOption(l.name, "vector", index.NewFlatIndex(entity.L2))
	check(must(l.client.CreateIndex(l.ctx, flat)).Await(l.ctx))
	loading := must(l.client.LoadCollection(l.ctx, milvus.NewLoadCollectionOption(l.name)))
	check(loading.Await(l.ctx))
}

func (l life) nearest() []int64 {
	near := []entity.Vector{entity.FloatVector{50.25, 0}}
	search := milvus.NewSearchOption(l.name, 3, near).WithConsistencyLevel(entity.ClStrong)
	return must(l.client.Search(l.ctx, search))[0].IDs.FieldData().GetScalars().GetLongData().GetData()
}

func (l life) read() {
	expect("search", l.nearest(), []int64{50, 51, 49})
	query := milvus.NewQueryOption(l.name).WithFilter("id == 7").WithOutputFields("title")
	found := must(l.client.Query(l.ctx, query.WithConsistencyLevel(entity.ClStrong)))
	expect("query", must(found.GetColumn("title").GetAsString(0)), "book 7")
	must(l.client.Delete(l.ctx, milvus.NewDeleteOption(l.name).WithInt64IDs("id", []int64{50})))
	expect("search after the delete", l.nearest(), []int64{51, 49, 52})
}

func (l life) drop() {
	check(l.client.ReleaseCollection(l.ctx, milvus.NewReleaseCollectionOption(l.name)))
	check(l.client.DropCollection(l.ctx, milvus.NewDropCollectionOption(l.name)))
	listed := must(l.client.ListCollections(l.ctx, milvus.NewListCollectionOption()))
	expect("list", slices.Contains(listed, l.name), false)
	fmt.Println("dropped")
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	defer cancel()
	compression := os.Args[2]
	config := milvus.ClientConfig{Address: os.Args[1]}
	if compression == "gzip" {
		config.DialOptions = []grpc.DialOption{grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name))}
	}
	l := life{ctx, must(milvus.New(ctx, &config)), "go_" + compression}
	l.create()
	l.insert()
	l.flush()
	// This flush finds no new rows.
	l.flush()
	l.load()
	l.read()
	l.drop()
}
