//! Routes and message schemas of the JSON gateway, with etcd's field names.

use super::transcode::{Field, Kind};
use Kind::{Bytes, Flag, Inner, Name, Signed, Small, Text, Unsigned};

/// A gateway route.
#[derive(Debug)]
pub(in super::super) struct Call {
    /// The path after `/v3/`.
    path: &'static str,
    pub(super) rpc: &'static str,
    pub(super) request: &'static [Field],
    pub(super) response: &'static [Field],
    /// Whether the response is a stream.
    pub(super) streams: bool,
}

impl Call {
    /// The call at this path.
    pub(in super::super) fn at(path: &str) -> Option<&'static Self> {
        let path = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))?;
        CALLS.iter().find(|call| call.path == path)
    }
}

const fn call(
    path: &'static str,
    rpc: &'static str,
    request: &'static [Field],
    response: &'static [Field],
) -> Call {
    Call { path, rpc, request, response, streams: false }
}

const fn stream(
    path: &'static str,
    rpc: &'static str,
    request: &'static [Field],
    response: &'static [Field],
) -> Call {
    Call { path, rpc, request, response, streams: true }
}

static CALLS: [Call; 50] = [
    call("kv/range", "/etcdserverpb.KV/Range", &RANGE, &RANGE_RESPONSE),
    call("kv/put", "/etcdserverpb.KV/Put", &PUT, &PUT_RESPONSE),
    call("kv/deleterange", "/etcdserverpb.KV/DeleteRange", &DELETE, &DELETE_RESPONSE),
    call("kv/txn", "/etcdserverpb.KV/Txn", &TXN, &TXN_RESPONSE),
    call("kv/compaction", "/etcdserverpb.KV/Compact", &COMPACT, &DONE),
    stream("watch", "/etcdserverpb.Watch/Watch", &WATCH, &WATCH_RESPONSE),
    call("lease/grant", "/etcdserverpb.Lease/LeaseGrant", &LEASE, &LEASE_RESPONSE),
    call("lease/revoke", "/etcdserverpb.Lease/LeaseRevoke", &LEASE_ID, &DONE),
    call("kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke", &LEASE_ID, &DONE),
    stream("lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive", &LEASE_ID, &LEASE_RESPONSE),
    call("lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive", &LEASE_LEFT, &LEASE_KEYS),
    call("kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive", &LEASE_LEFT, &LEASE_KEYS),
    call("lease/leases", "/etcdserverpb.Lease/LeaseLeases", &[], &LEASES),
    call("kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases", &[], &LEASES),
    call("cluster/member/add", "/etcdserverpb.Cluster/MemberAdd", &MEMBER_ADD, &MEMBER_ADDED),
    call("cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove", &MEMBER_ID, &MEMBERS),
    call("cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate", &MEMBER_UPDATE, &MEMBERS),
    call("cluster/member/list", "/etcdserverpb.Cluster/MemberList", &LINEARIZABLE, &MEMBERS),
    call("cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote", &MEMBER_ID, &MEMBERS),
    call("maintenance/alarm", "/etcdserverpb.Maintenance/Alarm", &ALARM, &ALARMS),
    call("maintenance/status", "/etcdserverpb.Maintenance/Status", &[], &STATUS),
    call("maintenance/defragment", "/etcdserverpb.Maintenance/Defragment", &[], &DONE),
    call("maintenance/hash", "/etcdserverpb.Maintenance/Hash", &[], &HASH),
    call("maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV", &HASH_AT, &HASH),
    stream("maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot", &[], &SNAPSHOT),
    call(
        "maintenance/transfer-leadership",
        "/etcdserverpb.Maintenance/MoveLeader",
        &MOVE_LEADER,
        &DONE,
    ),
    call("auth/authenticate", "/etcdserverpb.Auth/Authenticate", &PASSWORD, &TOKEN),
    call("auth/enable", "/etcdserverpb.Auth/AuthEnable", &[], &DONE),
    call("auth/disable", "/etcdserverpb.Auth/AuthDisable", &[], &DONE),
    call("auth/status", "/etcdserverpb.Auth/AuthStatus", &[], &AUTH_STATUS),
    call("auth/user/add", "/etcdserverpb.Auth/UserAdd", &USER_ADD, &DONE),
    call("auth/user/get", "/etcdserverpb.Auth/UserGet", &[NAME], &ROLES),
    call("auth/user/list", "/etcdserverpb.Auth/UserList", &[], &USERS),
    call("auth/user/delete", "/etcdserverpb.Auth/UserDelete", &[NAME], &DONE),
    call("auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword", &PASSWORD, &DONE),
    call("auth/user/grant", "/etcdserverpb.Auth/UserGrantRole", &USER_GRANT, &DONE),
    call("auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole", &USER_REVOKE, &DONE),
    call("auth/role/add", "/etcdserverpb.Auth/RoleAdd", &[NAME], &DONE),
    call("auth/role/get", "/etcdserverpb.Auth/RoleGet", &[ROLE], &PERMISSIONS),
    call("auth/role/list", "/etcdserverpb.Auth/RoleList", &[], &ROLES),
    call("auth/role/delete", "/etcdserverpb.Auth/RoleDelete", &[ROLE], &DONE),
    call("auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission", &ROLE_GRANT, &DONE),
    call("auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission", &ROLE_REVOKE, &DONE),
    call("lock/lock", "/v3lockpb.Lock/Lock", &ACQUIRE, &LOCKED),
    call("lock/unlock", "/v3lockpb.Lock/Unlock", &[one(1, "key", Bytes)], &DONE),
    call("election/campaign", "/v3electionpb.Election/Campaign", &ACQUIRE, &ELECTED),
    call("election/proclaim", "/v3electionpb.Election/Proclaim", &AS_LEADER, &DONE),
    call("election/leader", "/v3electionpb.Election/Leader", &[QUEUE], &LEADER),
    stream("election/observe", "/v3electionpb.Election/Observe", &[QUEUE], &LEADER),
    call("election/resign", "/v3electionpb.Election/Resign", &AS_LEADER, &DONE),
];

const fn one(tag: u32, name: &'static str, kind: Kind) -> Field {
    Field { name, tag, kind, many: false }
}

const fn many(tag: u32, name: &'static str, kind: Kind) -> Field {
    Field { name, tag, kind, many: true }
}

static HEADER: [Field; 4] = [
    one(1, "cluster_id", Unsigned),
    one(2, "member_id", Unsigned),
    one(3, "revision", Signed),
    one(4, "raft_term", Unsigned),
];
const HEAD: Field = one(1, "header", Inner(&HEADER));
static DONE: [Field; 1] = [HEAD];

static KEY_VALUE: [Field; 6] = [
    one(1, "key", Bytes),
    one(2, "create_revision", Signed),
    one(3, "mod_revision", Signed),
    one(4, "version", Signed),
    one(5, "value", Bytes),
    one(6, "lease", Signed),
];

static RANGE: [Field; 13] = [
    one(1, "key", Bytes),
    one(2, "range_end", Bytes),
    one(3, "limit", Signed),
    one(4, "revision", Signed),
    one(5, "sort_order", Name(&["NONE", "ASCEND", "DESCEND"])),
    one(6, "sort_target", Name(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"])),
    one(7, "serializable", Flag),
    one(8, "keys_only", Flag),
    one(9, "count_only", Flag),
    one(10, "min_mod_revision", Signed),
    one(11, "max_mod_revision", Signed),
    one(12, "min_create_revision", Signed),
    one(13, "max_create_revision", Signed),
];
static RANGE_RESPONSE: [Field; 4] =
    [HEAD, many(2, "kvs", Inner(&KEY_VALUE)), one(3, "more", Flag), one(4, "count", Signed)];

static PUT: [Field; 6] = [
    one(1, "key", Bytes),
    one(2, "value", Bytes),
    one(3, "lease", Signed),
    one(4, "prev_kv", Flag),
    one(5, "ignore_value", Flag),
    one(6, "ignore_lease", Flag),
];
static PUT_RESPONSE: [Field; 2] = [HEAD, one(2, "prev_kv", Inner(&KEY_VALUE))];

static DELETE: [Field; 3] =
    [one(1, "key", Bytes), one(2, "range_end", Bytes), one(3, "prev_kv", Flag)];
static DELETE_RESPONSE: [Field; 3] =
    [HEAD, one(2, "deleted", Signed), many(3, "prev_kvs", Inner(&KEY_VALUE))];

static COMPARE: [Field; 9] = [
    one(1, "result", Name(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])),
    one(2, "target", Name(&["VERSION", "CREATE", "MOD", "VALUE", "LEASE"])),
    one(3, "key", Bytes),
    one(4, "version", Signed),
    one(5, "create_revision", Signed),
    one(6, "mod_revision", Signed),
    one(7, "value", Bytes),
    one(8, "lease", Signed),
    one(64, "range_end", Bytes),
];
static OP: [Field; 4] = [
    one(1, "request_range", Inner(&RANGE)),
    one(2, "request_put", Inner(&PUT)),
    one(3, "request_delete_range", Inner(&DELETE)),
    one(4, "request_txn", Inner(&TXN)),
];
static TXN: [Field; 3] = [
    many(1, "compare", Inner(&COMPARE)),
    many(2, "success", Inner(&OP)),
    many(3, "failure", Inner(&OP)),
];
static OP_DONE: [Field; 4] = [
    one(1, "response_range", Inner(&RANGE_RESPONSE)),
    one(2, "response_put", Inner(&PUT_RESPONSE)),
    one(3, "response_delete_range", Inner(&DELETE_RESPONSE)),
    one(4, "response_txn", Inner(&TXN_RESPONSE)),
];
static TXN_RESPONSE: [Field; 3] =
    [HEAD, one(2, "succeeded", Flag), many(3, "responses", Inner(&OP_DONE))];

static COMPACT: [Field; 2] = [one(1, "revision", Signed), one(2, "physical", Flag)];

static WATCH_CREATE: [Field; 8] = [
    one(1, "key", Bytes),
    one(2, "range_end", Bytes),
    one(3, "start_revision", Signed),
    one(4, "progress_notify", Flag),
    many(5, "filters", Name(&["NOPUT", "NODELETE"])),
    one(6, "prev_kv", Flag),
    one(7, "watch_id", Signed),
    one(8, "fragment", Flag),
];
static WATCH: [Field; 3] = [
    one(1, "create_request", Inner(&WATCH_CREATE)),
    one(2, "cancel_request", Inner(&[one(1, "watch_id", Signed)])),
    one(3, "progress_request", Inner(&[])),
];
static EVENT: [Field; 3] = [
    one(1, "type", Name(&["PUT", "DELETE"])),
    one(2, "kv", Inner(&KEY_VALUE)),
    one(3, "prev_kv", Inner(&KEY_VALUE)),
];
static WATCH_RESPONSE: [Field; 8] = [
    HEAD,
    one(2, "watch_id", Signed),
    one(3, "created", Flag),
    one(4, "canceled", Flag),
    one(5, "compact_revision", Signed),
    one(6, "cancel_reason", Text),
    one(7, "fragment", Flag),
    many(11, "events", Inner(&EVENT)),
];

static LEASE: [Field; 2] = [one(1, "TTL", Signed), one(2, "ID", Signed)];
static LEASE_ID: [Field; 1] = [one(1, "ID", Signed)];
static LEASE_RESPONSE: [Field; 4] =
    [HEAD, one(2, "ID", Signed), one(3, "TTL", Signed), one(4, "error", Text)];
static LEASE_LEFT: [Field; 2] = [one(1, "ID", Signed), one(2, "keys", Flag)];
static LEASE_KEYS: [Field; 5] = [
    HEAD,
    one(2, "ID", Signed),
    one(3, "TTL", Signed),
    one(4, "grantedTTL", Signed),
    many(5, "keys", Bytes),
];
static LEASES: [Field; 2] = [HEAD, many(2, "leases", Inner(&LEASE_ID))];

static LINEARIZABLE: [Field; 1] = [one(1, "linearizable", Flag)];
static MEMBER: [Field; 5] = [
    one(1, "ID", Unsigned),
    one(2, "name", Text),
    many(3, "peerURLs", Text),
    many(4, "clientURLs", Text),
    one(5, "isLearner", Flag),
];
static MEMBERS: [Field; 2] = [HEAD, many(2, "members", Inner(&MEMBER))];
static MEMBER_ADD: [Field; 2] = [many(1, "peerURLs", Text), one(2, "isLearner", Flag)];
static MEMBER_ADDED: [Field; 3] =
    [HEAD, one(2, "member", Inner(&MEMBER)), many(3, "members", Inner(&MEMBER))];
static MEMBER_ID: [Field; 1] = [one(1, "ID", Unsigned)];
static MEMBER_UPDATE: [Field; 2] = [one(1, "ID", Unsigned), many(2, "peerURLs", Text)];

const ALARM_KIND: Kind = Name(&["NONE", "NOSPACE", "CORRUPT"]);
static ALARM: [Field; 3] = [
    one(1, "action", Name(&["GET", "ACTIVATE", "DEACTIVATE"])),
    one(2, "memberID", Unsigned),
    one(3, "alarm", ALARM_KIND),
];
static ALARMS: [Field; 2] =
    [HEAD, many(2, "alarms", Inner(&[one(1, "memberID", Unsigned), one(2, "alarm", ALARM_KIND)]))];
static HASH_AT: [Field; 1] = [one(1, "revision", Signed)];
static HASH: [Field; 4] = [
    HEAD,
    one(2, "hash", Small),
    one(3, "compact_revision", Signed),
    one(4, "hash_revision", Signed),
];
static SNAPSHOT: [Field; 3] = [HEAD, one(2, "remaining_bytes", Unsigned), one(3, "blob", Bytes)];
static MOVE_LEADER: [Field; 1] = [one(1, "targetID", Unsigned)];
static STATUS: [Field; 13] = [
    HEAD,
    one(2, "version", Text),
    one(3, "dbSize", Signed),
    one(4, "leader", Unsigned),
    one(5, "raftIndex", Unsigned),
    one(6, "raftTerm", Unsigned),
    one(7, "raftAppliedIndex", Unsigned),
    many(8, "errors", Text),
    one(9, "dbSizeInUse", Signed),
    one(10, "isLearner", Flag),
    one(11, "storageVersion", Text),
    one(12, "dbSizeQuota", Signed),
    one(13, "downgradeInfo", Inner(&[])),
];

const NAME: Field = one(1, "name", Text);
const ROLE: Field = one(1, "role", Text);
static PASSWORD: [Field; 3] = [NAME, one(2, "password", Text), one(3, "hashedPassword", Text)];
static TOKEN: [Field; 2] = [HEAD, one(2, "token", Text)];
static AUTH_STATUS: [Field; 3] = [HEAD, one(2, "enabled", Flag), one(3, "authRevision", Unsigned)];
static USER_ADD: [Field; 4] = [
    NAME,
    one(2, "password", Text),
    one(3, "options", Inner(&[one(1, "no_password", Flag)])),
    one(4, "hashedPassword", Text),
];
static USER_GRANT: [Field; 2] = [one(1, "user", Text), one(2, "role", Text)];
static USER_REVOKE: [Field; 2] = [NAME, one(2, "role", Text)];
static USERS: [Field; 2] = [HEAD, many(2, "users", Text)];
static ROLES: [Field; 2] = [HEAD, many(2, "roles", Text)];
static PERMISSION: [Field; 3] = [
    one(1, "permType", Name(&["READ", "WRITE", "READWRITE"])),
    one(2, "key", Bytes),
    one(3, "range_end", Bytes),
];
static PERMISSIONS: [Field; 2] = [HEAD, many(2, "perm", Inner(&PERMISSION))];
static ROLE_GRANT: [Field; 2] = [NAME, one(2, "perm", Inner(&PERMISSION))];
static ROLE_REVOKE: [Field; 3] = [ROLE, one(2, "key", Bytes), one(3, "range_end", Bytes)];

const QUEUE: Field = one(1, "name", Bytes);
static ACQUIRE: [Field; 3] = [QUEUE, one(2, "lease", Signed), one(3, "value", Bytes)];
static LOCKED: [Field; 2] = [HEAD, one(2, "key", Bytes)];
static LEADER_KEY: [Field; 4] =
    [QUEUE, one(2, "key", Bytes), one(3, "rev", Signed), one(4, "lease", Signed)];
static ELECTED: [Field; 2] = [HEAD, one(2, "leader", Inner(&LEADER_KEY))];
static AS_LEADER: [Field; 2] = [one(1, "leader", Inner(&LEADER_KEY)), one(2, "value", Bytes)];
static LEADER: [Field; 2] = [HEAD, one(2, "kv", Inner(&KEY_VALUE))];
