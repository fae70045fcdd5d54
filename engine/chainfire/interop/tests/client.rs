//! Runs the `etcd-client` crate against a three-node cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, ConnectOptions, EventType, GetOptions,
    LockOptions, MemberAddOptions, Permission, ProclaimOptions, PutOptions, ResignOptions, Txn,
    TxnOp, WatchOptions,
};
use test_support::ports::addresses;
use test_support::process::Process;
use test_support::temp_dir;
use test_support::wait::wait_for_async;

struct Member {
    address: SocketAddr,
    process: Process,
}

fn endpoints(members: &[Member]) -> Vec<String> {
    members.iter().map(|member| format!("http://{}", member.address)).collect()
}

/// Starts three members, and waits until each serves reads.
async fn cluster(dir: &Path) -> (Vec<Member>, Client) {
    let program = env::var_os("CHAINFIRE_BIN").expect("CHAINFIRE_BIN must name the server");
    let (peers, clients) = (addresses(3), addresses(3));
    let mut text = format!("cluster = 'interop'\ndata = {dir:?}\n");
    for (id, (peer, client)) in (1..).zip(peers.iter().zip(&clients)) {
        text += &format!("[[nodes]]\nid = {id}\npeer = '{peer}'\nclient = '{client}'\n");
    }
    let config = dir.join("chainfire.toml");
    fs::write(&config, text).unwrap();
    let members = Vec::from_iter((1..).zip(clients).map(|(id, address)| {
        let (mut command, data) = (Command::new(&program), dir.join(format!("node-{id}")));
        command.args(["start", "--node", &id.to_string(), "--config"]).arg(&config);
        command.arg("--data").arg(&data);
        Member { address, process: Process::spawn(command, &data.with_extension("log")) }
    }));
    for endpoint in endpoints(&members) {
        let read = async || Client::connect([&endpoint], None).await?.get("a", None).await;
        wait_for_async("a read succeeds", read).await;
    }
    let client = Client::connect(endpoints(&members), None).await.unwrap();
    (members, client)
}

#[tokio::test]
async fn the_crate_finds_what_it_expects() {
    let dir = temp_dir();
    let (mut members, mut client) = cluster(dir.path()).await;

    let put = client.put("a", "1", None).await.unwrap();
    let first = put.header().unwrap().revision();
    let before = client.put("a", "2", Some(PutOptions::new().with_prev_key())).await.unwrap();
    assert_eq!(before.prev_key().unwrap().value(), b"1");
    let found = client.get("a", None).await.unwrap();
    assert_eq!((found.kvs()[0].value(), found.kvs()[0].version()), (&b"2"[..], 2));
    client.put("b", "3", None).await.unwrap();
    let all = client.get("", Some(GetOptions::new().with_all_keys())).await.unwrap();
    assert_eq!(all.count(), 2);

    let txn = Txn::new()
        .when([Compare::value("a", CompareOp::Equal, "2")])
        .and_then([TxnOp::put("a", "4", None), TxnOp::get("b", None)])
        .or_else([TxnOp::get("a", None)]);
    assert!(client.txn(txn.clone()).await.unwrap().succeeded());
    assert!(!client.txn(txn).await.unwrap().succeeded());

    let from = WatchOptions::new().with_start_revision(first).with_prev_key();
    let mut watch = client.watch("a", Some(from)).await.unwrap();
    client.delete("a", None).await.unwrap();
    let mut seen = Vec::new();
    while seen.len() < 4 {
        let answer = watch.message().await.unwrap().unwrap();
        seen.extend(answer.events().iter().map(|event| event.event_type()));
    }
    assert_eq!(seen, [EventType::Put, EventType::Put, EventType::Put, EventType::Delete]);
    watch.request_progress().await.unwrap();
    let progress = watch.message().await.unwrap().unwrap();
    assert!(progress.events().is_empty() && progress.header().unwrap().revision() > first);
    // Another one on the same stream, and the first one ends.
    watch.watch("c", None).await.unwrap();
    let second = watch.message().await.unwrap().unwrap();
    assert!(second.created() && second.watch_id() != progress.watch_id());
    watch.cancel(0).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().canceled());
    client.put("a", "nobody watches", None).await.unwrap();
    client.put("c", "5", None).await.unwrap();
    let news = watch.message().await.unwrap().unwrap();
    assert_eq!((news.watch_id(), news.events().len()), (second.watch_id(), 1));

    let lease = client.lease_grant(30, None).await.unwrap().id();
    client.put("bound", "x", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    let (mut keeper, mut kept) = client.lease_keep_alive(lease).await.unwrap();
    keeper.keep_alive().await.unwrap();
    assert_eq!(kept.message().await.unwrap().unwrap().ttl(), 30);
    assert_eq!(client.lease_time_to_live(lease, None).await.unwrap().granted_ttl(), 30);
    assert_eq!(client.leases().await.unwrap().leases().len(), 1);
    client.lease_revoke(lease).await.unwrap();
    assert_eq!(client.get("bound", None).await.unwrap().count(), 0);

    assert_eq!(client.member_list().await.unwrap().members().len(), 3);
    let urls = ["http://127.0.0.1:1"];
    let learner = client.member_add(urls, Some(MemberAddOptions::new().with_is_learner())).await;
    let learner = learner.unwrap().member().unwrap().id();
    assert!(client.member_promote(learner).await.is_err());
    assert_eq!(client.member_remove(learner).await.unwrap().members().len(), 3);
    assert!(client.hash_kv(0).await.unwrap().hash() > 0);
    client.defragment().await.unwrap();
    let alarms = client.alarm(AlarmAction::Get, AlarmType::None, None).await.unwrap();
    assert!(alarms.alarms().is_empty());
    let status = client.status().await.unwrap();
    assert!(status.leader() > 0 && status.raft_index() > 0);
    client.compact(first, None).await.unwrap();
    assert!(client.get("a", Some(GetOptions::new().with_revision(first - 1))).await.is_err());
    let mut file = client.snapshot().await.unwrap();
    assert!(!file.message().await.unwrap().unwrap().blob().is_empty());

    // The client goes on when the node that leads has ended.
    let leader = client.status().await.unwrap().leader();
    members[leader as usize - 1].process.terminate();
    wait_for_async("a put succeeds", async || client.put("after", "x", None).await).await;
}

#[tokio::test]
async fn locks_and_elections_work_with_authentication() {
    let dir = temp_dir();
    let (members, mut anonymous) = cluster(dir.path()).await;
    for name in ["root", "app"] {
        anonymous.user_add(name, "password", None).await.unwrap();
        anonymous.role_add(name).await.unwrap();
        anonymous.user_grant_role(name, name).await.unwrap();
    }
    let prefix = Permission::read_write("app/").with_prefix();
    anonymous.role_grant_permission("app", prefix).await.unwrap();
    anonymous.auth_enable().await.unwrap();
    assert!(anonymous.get("app/a", None).await.is_err());

    let options = ConnectOptions::new().with_user("app", "password");
    let mut client = Client::connect(endpoints(&members), Some(options)).await.unwrap();
    assert_eq!(client.role_get("app").await.unwrap().permissions().len(), 1);
    assert!(client.put("other", "1", None).await.is_err());
    let first = client.lease_grant(600, None).await.unwrap().id();
    let second = client.lease_grant(600, None).await.unwrap().id();

    let with = |lease| Some(LockOptions::new().with_lease(lease));
    let held = client.lock("app/lock", with(first)).await.unwrap();
    let mut other = client.clone();
    let waiter = tokio::spawn(async move { other.lock("app/lock", with(second)).await });
    let queue = Some(GetOptions::new().with_prefix());
    let is_queued = async || client.get("app/lock/", queue.clone()).await.unwrap().count() >= 2;
    wait_for_async("the second request is queued", is_queued).await;
    assert!(!waiter.is_finished());
    client.unlock(held.key()).await.unwrap();
    assert_eq!(waiter.await.unwrap().unwrap().key(), format!("app/lock/{second:x}").as_bytes());

    let leader = client.campaign("app/vote", "1", first).await.unwrap().take_leader().unwrap();
    let mut observed = client.observe("app/vote").await.unwrap();
    assert_eq!(observed.message().await.unwrap().unwrap().kv().unwrap().value(), b"1");
    client.proclaim("2", Some(ProclaimOptions::new().with_leader(leader.clone()))).await.unwrap();
    assert_eq!(observed.message().await.unwrap().unwrap().kv().unwrap().value(), b"2");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await.unwrap();
    assert!(client.leader("app/vote").await.is_err());
}
