// A short life of a collection with Milvus' SDK for Java. Arguments: HOST:PORT, and gzip or plain.

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.grpc.ManagedChannelBuilder;
import io.milvus.grpc.MilvusServiceGrpc;
import io.milvus.v2.client.ConnectConfig;
import io.milvus.v2.client.MilvusClientV2;
import io.milvus.v2.common.ConsistencyLevel;
import io.milvus.v2.common.DataType;
import io.milvus.v2.common.IndexParam;
import io.milvus.v2.service.collection.request.*;
import io.milvus.v2.service.index.request.CreateIndexReq;
import io.milvus.v2.service.utility.request.FlushReq;
import io.milvus.v2.service.vector.request.*;
import io.milvus.v2.service.vector.request.data.FloatVec;
import java.util.ArrayList;
import java.util.List;

public record Life(MilvusClientV2 client, String name) {
    static final long ROWS = 200;

    public static void main(String[] arguments) {
        var address = arguments[0];
        var compression = arguments[1];
        var client = new MilvusClientV2(ConnectConfig.builder().uri("http://" + address).build());
        if (compression.equals("gzip")) {
            // The SDK has no option for it.
            var channel = ManagedChannelBuilder.forTarget(address).usePlaintext().build();
            client.setBlockingStub(MilvusServiceGrpc.newBlockingStub(channel).withCompression("gzip"));
        }
        var life = new Life(client, "java_" + compression);
        life.create();
        life.insert();
        life.flush();
        // This flush finds no new rows.
        life.flush();
        life.load();
        life.read();
        life.drop();
    }

    static void expect(String step, Object got, Object wanted) {
        if (!wanted.equals(got)) {
            throw new AssertionError(step + ": " + got + ", and not " + wanted);
        }
    }

    void create() {
        var schema = MilvusClientV2.CreateSchema();
        schema.addField(AddFieldReq.builder().fieldName("id").dataType(DataType.Int64).isPrimaryKey(true).build());
        schema.addField(AddFieldReq.builder().fieldName("title").dataType(DataType.VarChar).maxLength(32).build());
        schema.addField(AddFieldReq.builder().fieldName("vector").dataType(DataType.FloatVector).dimension(2).build());
        client.createCollection(CreateCollectionReq.builder().collectionName(name).collectionSchema(schema).build());
        var described = client.describeCollection(DescribeCollectionReq.builder().collectionName(name).build());
        expect("describe", described.getFieldNames(), List.of("id", "title", "vector"));
    }

    void insert() {
        var rows = new ArrayList<JsonObject>();
        for (var id = 0; id < ROWS; id++) {
            var row = "{\"id\": %1$d, \"title\": \"book %1$d\", \"vector\": [%1$d, 0]}".formatted(id);
            rows.add(JsonParser.parseString(row).getAsJsonObject());
        }
        var inserted = client.insert(InsertReq.builder().collectionName(name).data(rows).build());
        expect("insert", inserted.getInsertCnt(), ROWS);
    }

    void flush() {
        client.flush(FlushReq.builder().collectionNames(List.of(name)).build());
        var statistics = client.getCollectionStats(GetCollectionStatsReq.builder().collectionName(name).build());
        expect("statistics", statistics.getNumOfEntities(), ROWS);
    }

    void load() {
        var flat = IndexParam.builder().fieldName("vector").indexType(IndexParam.IndexType.FLAT);
        var index = flat.metricType(IndexParam.MetricType.L2).build();
        client.createIndex(CreateIndexReq.builder().collectionName(name).indexParams(List.of(index)).build());
        client.loadCollection(LoadCollectionReq.builder().collectionName(name).build());
    }

    List<Object> nearest() {
        var search = SearchReq.builder().collectionName(name).data(List.of(new FloatVec(List.of(50.25f, 0f))));
        var found = client.search(search.limit(3).consistencyLevel(ConsistencyLevel.STRONG).build());
        return found.getSearchResults().get(0).stream().map(hit -> hit.getId()).toList();
    }

    void read() {
        expect("search", nearest(), List.of(50L, 51L, 49L));
        var query = QueryReq.builder().collectionName(name).filter("id == 7").outputFields(List.of("title"));
        var found = client.query(query.consistencyLevel(ConsistencyLevel.STRONG).build());
        expect("query", found.getQueryResults().get(0).getEntity().get("title"), "book 7");
        client.delete(DeleteReq.builder().collectionName(name).filter("id in [50]").build());
        expect("search after the delete", nearest(), List.of(51L, 49L, 52L));
    }

    void drop() {
        client.releaseCollection(ReleaseCollectionReq.builder().collectionName(name).build());
        client.dropCollection(DropCollectionReq.builder().collectionName(name).build());
        expect("list", client.listCollections().getCollectionNames().contains(name), false);
        System.out.println("dropped");
    }
}
