//! Adds, removes and readdresses members through the etcd API.

use std::collections::BTreeSet;
use std::path::Path;

use chainfire::api::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
};
use chainfire::{Address, Config, NodeAddresses, NodeId, Server};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for_async};
use tokio::time::timeout;

use crate::support::addresses;
use crate::support::client::Client;

/// Returns nodes with reserved addresses and consecutive IDs.
fn entries(from: u64, count: usize) -> Vec<NodeAddresses> {
    let all = addresses(2 * count);
    let entry = |(id, pair): (u64, &[_])| NodeAddresses {
        id,
        peer: Address::Ip(pair[0]),
        client: Address::Ip(pair[1]),
    };
    (from..).zip(all.chunks(2)).map(entry).collect()
}

fn config(id: u64, nodes: &[NodeAddresses], dir: &Path) -> Config {
    let data = dir.join(format!("node-{id}"));
    let mut config = Config::new(id, "test", data, nodes.to_vec());
    config.snapshot_log_bytes = 20_000;
    config
}

async fn start_all(nodes: &[NodeAddresses], dir: &Path) -> Vec<Server> {
    let mut servers = Vec::new();
    for node in nodes {
        servers.push(Server::start(&config(node.id, nodes, dir)).await.unwrap());
    }
    servers
}

async fn stop_all(servers: impl IntoIterator<Item = Server>) {
    for server in servers {
        server.shutdown().await;
    }
}

/// Adds a voter to `nodes` through the API, and returns the configuration with which it joins.
async fn add_member(client: &Client, nodes: &[NodeAddresses], dir: &Path) -> Config {
    let mut new = entries(0, 1).remove(0);
    let peer_urls = vec![format!("http://{}", new.peer)];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    let added: MemberAddResponse = client.call("Cluster/MemberAdd", &add).await.unwrap();
    new.id = added.member.unwrap().id;
    Config { join: true, ..config(new.id, &[nodes, &[new]].concat(), dir) }
}

async fn client(server: &Server) -> Client {
    Client::connect(server.client_address()).await.unwrap()
}

async fn leader(servers: &[Server]) -> usize {
    let leads = |server: &Server| server.status().leader == Some(server.status().node);
    wait_for_async("a server leads", async || servers.iter().position(leads)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_comes_by_a_call_and_others_go_through_themselves() {
    let dir = temp_dir();
    let nodes = entries(1, 3);
    let mut servers = start_all(&nodes, dir.path()).await;
    let first = client(&servers[0]).await;
    for number in 0..40 {
        first.put(&format!("key/{number}"), &"x".repeat(2000)).await.unwrap();
    }

    let joining = add_member(&first, &nodes, dir.path()).await;
    servers.push(Server::start(&joining).await.unwrap());
    let members = |server: &Server| server.status().members;
    wait_for_async("the joiner votes", || async { members(&servers[3]).voters.len() == 4 }).await;
    let found = client(&servers[3]).await.get("key/39").await.unwrap();
    assert_eq!(found.unwrap().value.len(), 2000);

    // The leader, and then a follower, removes itself and still replies.
    for leads in [true, false] {
        let leading = leader(&servers).await;
        let removed = servers.remove(if leads { leading } else { (leading + 1) % servers.len() });
        let id = removed.status().node.0;
        let admin = client(&removed).await;
        let remove = MemberRemoveRequest { id };
        let left: MemberRemoveResponse = admin.call("Cluster/MemberRemove", &remove).await.unwrap();
        assert!(left.members.len() == servers.len() && left.members.iter().all(|m| m.id != id));
        timeout(TIMEOUT, removed.ended()).await.expect("the removed member stops");
        removed.shutdown().await;
        client(&servers[0]).await.put("after", &id.to_string()).await.unwrap();
    }
    let left = client(&servers[0]).await.members().await;
    let ids: BTreeSet<_> = left.iter().map(|member| member.id).collect();
    assert_eq!(ids, servers.iter().map(|server| server.status().node.0).collect());
    stop_all(servers).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_may_move_at_once() {
    let dir = temp_dir();
    for value in ["here", "there"] {
        // In the second round, all stored addresses are out of date.
        let servers = start_all(&entries(1, 3), dir.path()).await;
        let first = client(&servers[0]).await;
        let before = first.get("place").await.unwrap();
        assert_eq!(before.is_some(), value == "there");
        first.put("place", value).await.unwrap();
        let is_published = || async {
            let all = first.members().await;
            let urls = all.iter().flat_map(|member| &member.client_urls);
            let own = servers.iter().map(|server| format!("http://{}", server.client_address()));
            urls.cloned().eq(own)
        };
        wait_for_async("every member has published its URL", is_published).await;
        stop_all(servers).await;
    }
}

/// After a restart, the new member forms a quorum with either old one, whose configuration does
/// not list it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_is_down_is_replaced_and_the_new_one_counts() {
    let dir = temp_dir();
    let nodes = entries(1, 3);
    let mut servers = start_all(&nodes, dir.path()).await;
    client(&servers[0]).await.put("before", "1").await.unwrap();
    servers.pop().unwrap().shutdown().await;
    let admin = client(&servers[0]).await;
    let remove = MemberRemoveRequest { id: 3 };
    admin.call::<MemberRemoveResponse>("Cluster/MemberRemove", &remove).await.unwrap();

    let joining = add_member(&admin, &nodes[..2], dir.path()).await;
    servers.push(Server::start(&joining).await.unwrap());
    let votes = |server: &Server| server.status().members.voters.contains(&NodeId(joining.node));
    wait_for_async("the joiner votes", async || servers.iter().all(votes)).await;
    // A removed member must stop, or its clients would wait for ever.
    let removed = Server::start(&config(3, &nodes, dir.path())).await.unwrap();
    timeout(TIMEOUT, removed.ended()).await.expect("the removed member stops");
    removed.shutdown().await;
    stop_all(servers).await;

    for first in [0, 1] {
        let old = config(nodes[first].id, &nodes, dir.path());
        let two = [Server::start(&old).await.unwrap(), Server::start(&joining).await.unwrap()];
        leader(&two).await;
        client(&two[1]).await.put("after", "1").await.unwrap();
        stop_all(two).await;
    }
}
