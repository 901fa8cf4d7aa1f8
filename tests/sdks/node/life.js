// A short life of a collection with Milvus' SDK for Node.js. Arguments: HOST:PORT, and gzip or plain.
'use strict';

const assert = require('node:assert/strict');
const { DataType, MilvusClient } = require('@zilliz/milvus2-sdk-node');

const [address, compression] = process.argv.slice(2);
const GZIP = 2;
const ROWS = 200;
const collection = { collection_name: `node_${compression}` };
const strongly = { ...collection, consistency_level: 'Strong' };

// The SDK returns refusals instead of throwing them.
async function accepted(step, call) {
  console.log(step);
  const answer = await call;
  const status = answer.status ?? answer;
  assert.equal(status.error_code, 'Success', `${step}: ${status.reason}`);
  return answer;
}

// Returns the sealed segments. `flushSync` would hide an answer that the SDK cannot decode.
async function flush(client, step) {
  const answer = await accepted(step, client.flush({ collection_names: [collection.collection_name] }));
  const segmentIDs = answer.coll_segIDs[collection.collection_name].data;
  const asked = { ...collection, segmentIDs, flush_ts: answer.coll_flush_ts[collection.collection_name] };
  while (!(await accepted('flush state', client.getFlushState(asked))).flushed) {
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
  return segmentIDs;
}

async function nearest(client) {
  const answer = await accepted('search', client.search({ ...strongly, data: [[50.25, 0]], limit: 3 }));
  return answer.results.map((hit) => Number(hit.id));
}

async function live(client) {
  const fields = [
    { name: 'id', data_type: DataType.Int64, is_primary_key: true },
    { name: 'title', data_type: DataType.VarChar, max_length: 32 },
    { name: 'vector', data_type: DataType.FloatVector, dim: 2 },
  ];
  await accepted('create', client.createCollection({ ...collection, fields }));
  const described = await accepted('describe', client.describeCollection(collection));
  assert.deepEqual(described.schema.fields.map((field) => field.name), ['id', 'title', 'vector']);

  const data = Array.from({ length: ROWS }, (_, id) => ({ id, title: `book ${id}`, vector: [id, 0] }));
  const inserted = await accepted('insert', client.insert({ ...collection, data }));
  assert.equal(Number(inserted.insert_cnt), ROWS);
  await flush(client, 'flush');
  assert.deepEqual(await flush(client, 'flush without new rows'), []);
  const statistics = await accepted('statistics', client.getCollectionStatistics(collection));
  assert.equal(Number(statistics.data.row_count), ROWS);

  const index = { field_name: 'vector', index_type: 'FLAT', metric_type: 'L2' };
  await accepted('index', client.createIndex({ ...collection, ...index }));
  await accepted('load', client.loadCollectionSync(collection));
  assert.deepEqual(await nearest(client), [50, 51, 49]);
  const found = await accepted('query', client.query({ ...strongly, filter: 'id == 7', output_fields: ['title'] }));
  assert.deepEqual(found.data.map((row) => row.title), ['book 7']);
  await accepted('delete', client.delete({ ...collection, ids: [50] }));
  assert.deepEqual(await nearest(client), [51, 49, 52]);

  await accepted('release', client.releaseCollection(collection));
  await accepted('drop', client.dropCollection(collection));
  const listed = await accepted('list', client.showCollections());
  assert.ok(!listed.data.some(({ name }) => name === collection.collection_name));
  console.log('dropped');
}

const channelOptions = compression === 'gzip' ? { 'grpc.default_compression_algorithm': GZIP } : {};
live(new MilvusClient({ address, channelOptions, timeout: '30s' })).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
