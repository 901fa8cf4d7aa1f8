// What the console's API returns. `roostctl VERB --help` documents each report; these are the fields that pages use.

/** The ids of worker nodes are numbers, and Milvus' other ids are texts. */
type Id = number | string;
type Role = "viewer" | "operator" | "admin";
type State = "Healthy" | "Degraded" | "Unhealthy";
type Tone = "good" | "warn" | "bad" | "accent" | "plain";

interface Visitor {
  name: string | null;
  role: Role;
  node: number;
  version: string;
}
interface Command {
  verb: string;
  options?: Record<string, Id | boolean | null>;
  arguments?: Id[];
}
interface Outcome {
  exit_code: number;
  error: string | null;
  notes: string[];
  output: unknown[];
  texts: string[];
}
interface Reading<T> {
  data?: T | undefined;
  error?: string | undefined;
}
interface Page {
  next: string | null;
}

interface Reports {
  "alarm list": { alarms: Alarm[] };
  "backup list": { backups: Backup[] };
  "broadcast list": { pending: number; broadcasts: Broadcast[] };
  "call list": Calls;
  "channel list": { channels: Channel[] };
  "cluster status": { cluster_id: string; leader: number | null; term: number; nodes: Member[] };
  "collection describe": Collection;
  "collection history": CollectionHistory;
  "collection-snapshot jobs": Page & { jobs: RestoreJob[] };
  "collection-snapshot list": Page & { snapshots: CollectionSnapshot[] };
  "config diff": { nodes: number[]; settings: Difference[] };
  "config show": { settings: Setting[]; ignored: { key: string; reason: string }[]; names: Record<string, string> };
  "event list": Change[];
  "file-resource list": { resources: FileResource[] };
  "gc list": { held: string | null; pauses: Pause[]; runs: GarbageRun[] };
  "grant explain": { allowed: boolean; depends_on_address: boolean; reason: string };
  "grant list": { grants: Grant[] };
  "import-job list": Page & { jobs: ImportJob[] };
  "index list": Page & { indexes: Index[] };
  "load list": { loads: Load[] };
  "load plan": { channels: Placement[]; segments: Placement[]; notes: string[] };
  "migrate status": Move;
  "node list": { nodes: WorkerNode[]; stale?: boolean };
  "node recoveries": { recoveries: Recovery[] };
  "operator list": { operators: { name: string; role: Role }[] };
  problems: { state: State; complete: boolean; checked_ms: number; omitted: number; problems: Problem[] };
  "quota describe": { loads: { id: Id; memory_ratio: number | null }[] };
  "replica list": { replicas: Replica[] };
  "segment explain": { causes: { lacks: string; text: string }[] };
  "segment list": Page & { segments: Segment[] };
  "storage list": {
    counted_ms: number | null;
    matched: number;
    total: Amounts & { collections: number };
    collections: Stored[];
  };
  "task list": Page & { tasks: Task[] };
  "user list": { users: { name: string; roles: string[]; description: string }[] };
  "wal status": {
    channels: { name: string; stage: string | null }[];
    change: { target: string; ended_ms: number | null; obstacle: string | null } | null;
  };
}

interface Move {
  stage: "none" | "forwarding" | "holding" | "ending" | "done";
  etcd: string[];
  root_path: string;
  began_ms: number;
  processes: { name: string; address: string; uses_roost: boolean }[];
  segments: number;
  segments_left: number;
  blockers: string[];
  failure: string;
  held_for_ms: number;
}
interface Problem {
  kind: string;
  subject: string;
  state: State;
  title: string;
  cause: string;
  since_ms: number;
  remedy: string;
  commands: string[];
  database: string | null;
  collection: string | null;
}
interface Member {
  member: { id: number; name: string | null; role: string; lag_entries: number | null; address: { client: string } };
  reachable: boolean;
  error: string | null;
  status: null | {
    state: string;
    applied_index: number;
    wal_sync_p99_us: number;
    uptime_ms: number;
    version: string;
    alarms: Alarm[];
  };
}
interface Alarm {
  kind: string;
  node_id: number;
  message: string;
}
interface WorkerNode {
  id: Id;
  role: string;
  address: string;
  version: string;
  draining: boolean;
  frozen: boolean;
  unsupported: string | null;
  registered_ms: number;
  load: number | null;
}
interface Channel {
  name: string;
  state: string;
  node: Id | null;
  vchannels: number;
  changed_ms: number;
  waits_for: string | null;
}
interface Recovery {
  node: Id;
  state: string;
  cause: string;
  segments: number;
  collections_left: number;
  time_left_ms: number | null;
  detected_ms: number;
  failures: string[];
}
interface Change {
  id: number;
  time_ms: number;
  kind: string;
  action: string;
  collection_id: Id;
  shown: { subject: string; detail: string };
  source: string;
  user: string;
}

interface Amounts {
  rows: number;
  segments: number;
  data_bytes: number;
  index_bytes: number;
  garbage_bytes: number;
  snapshot_bytes: number;
  history_bytes: number;
}
interface Stored extends Amounts {
  database: string;
  collection: string;
  id: Id;
  dropped: boolean;
  load_percent: number | null;
  unloaded_partitions: number;
  idle: boolean;
  aliases: string[];
  kept: { dropped_ms: number; rows: number; segments: number } | null;
  garbage_due_ms: number | null;
  garbage_waits_for: string | null;
  window_ms: number;
}
interface Collection {
  name: string;
  id: Id;
  database: string;
  description: string;
  aliases: string[];
  partitions: number;
  created_by: string | null;
  load_percent: number | null;
  idle: boolean;
  resource_groups: string[];
  loaded_partitions: string[];
  loaded_fields: string[];
  consistency: string;
  properties: Record<string, string>;
  virtual_channels: string[];
  physical_channels: string[];
  fields: { name: string; id: number; type: string; attributes: string[]; params: Record<string, string> }[];
}
interface Replica {
  id: Id;
  group: string;
  nodes: Id[];
}
interface Placement {
  replica: Id;
  channel: string;
  segment: Id;
  rows: number;
  node: Id;
  state: string;
  reason: string;
}
interface Segment {
  id: Id;
  vchannel: string;
  state: string;
  level: string;
  rows: number;
  deleted_rows: number;
  disk_bytes: number;
}
interface Index {
  name: string;
  database?: string;
  collection: string;
  type: string;
  state: string;
  segments: number;
  indexed_segments: number;
  copies: number;
  switched_copies: number;
  reason: string | null;
}
interface Load {
  database: string;
  collection: string;
  percent: number;
  error: string;
  replicas: number;
  answering: number | null;
}

interface Task {
  id: Id;
  kind: string;
  database: string;
  collection: string;
  segments: Id[];
  node: Id | null;
  created_ms: number | null;
  started_ms: number | null;
  failures: number;
  error: string | null;
  waits_for: string;
}
interface FileResource {
  name: string;
  path: string;
  uses: number;
  used_by: string[];
}
interface ImportJob {
  id: Id;
  database?: string;
  collection: string;
  state: string;
  reason: string | null;
  created_ms: number;
  ended_ms: number | null;
}
interface CollectionSnapshot {
  name: string;
  database: string;
  collection: string;
  state: string;
  description: string;
  created_ms: number;
  rows: number;
  bytes: number;
  pins: { id: Id }[];
}
interface CollectionHistory {
  database: string;
  collection: string;
  collection_id: Id;
  window_ms: number;
  earliest_ms: number;
  latest_ms: number;
  saved_until_ms: number;
  events: HistoryEvent[];
}
interface HistoryEvent {
  kind: string;
  from_ms: number;
  until_ms: number;
  before_ms: number | null;
  rows: number;
  detail: string | null;
}
interface RestoreJob {
  snapshot: string;
  at_ms: number | null;
  database: string;
  collection: string;
  state: string;
  reason: string | null;
  segments: number;
  copied_segments: number;
  created_ms: number;
  ended_ms: number | null;
}
interface Broadcast {
  id: Id;
  type: string;
  channels: number;
  acked: number;
  waits_for: unknown;
  created_ms: number;
}
interface Pause {
  collection_id: Id | null;
  ticket: string;
  until_ms: number;
}
interface GarbageRun {
  id: number;
  state: string;
  dry: boolean;
  created_ms: number;
  files: number;
  bytes: number;
  errors: string[];
}
interface Backup {
  name: string;
  time_ms: number;
  bytes: number;
  missing: boolean;
  fault: string | null;
  unflushed: string | null;
}

interface CallCounts {
  calls: number;
  ok: number;
  refused: number;
  denied: number;
  retry: number;
  error: number;
  p50_ms: number | null;
  p99_ms: number | null;
  last_error: string | null;
  series: number[];
}
interface SlowCall {
  time_ms: number;
  node: number;
  method: string;
  user: string;
  source: string;
  outcome: string;
  took_ms: number;
  phases: { name: string; ms: number }[];
  trace_id: string | null;
}
interface Calls {
  step_ms: number;
  end_ms: number;
  missing: number[];
  in_flight: number;
  series: { calls: number[]; failures: number[]; p50_ms: (number | null)[]; p99_ms: (number | null)[] };
  methods: (CallCounts & { method: string; service: string })[];
  users: (CallCounts & { user: string })[];
  databases: (CallCounts & { database: string; written_rows: number; received_bytes: number; sent_bytes: number })[];
  slow: SlowCall[];
}

interface Grant {
  role: string;
  privilege: string;
  database: string;
  object: string;
  grantor: string;
  condition: string | null;
}
interface Setting {
  key: string;
  value: string;
  default_value: string;
  origin: string;
  scope: string;
  pending: string | null;
}
interface Difference {
  key: string;
  values: Record<string, string>;
  differs: boolean;
}
