//! Adds, removes and readdresses members through the etcd API.

use std::collections::BTreeSet;
use std::path::Path;

use chainfire::api::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRemoveRequest, MemberRemoveResponse,
};
use chainfire::{Config, NodeEntry, NodeId, Server};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for_async};
use tokio::time::timeout;

use crate::support::addresses;
use crate::support::client::Client;

/// Nodes from this number on, where nobody listens yet.
fn entries(from: u64, count: usize) -> Vec<NodeEntry> {
    let all = addresses(2 * count);
    let entry = |(id, pair): (u64, &[_])| NodeEntry { id, peer: pair[0], client: pair[1] };
    (from..).zip(all.chunks(2)).map(entry).collect()
}

fn config(id: u64, nodes: &[NodeEntry], folder: &Path) -> Config {
    let data = folder.join(format!("node-{id}"));
    let mut config = Config::new(id, "test", data, nodes.to_vec());
    config.snapshot_log_bytes = 20_000;
    config
}

async fn started(nodes: &[NodeEntry], folder: &Path) -> Vec<Server> {
    let mut servers = Vec::new();
    for node in nodes {
        servers.push(Server::start(&config(node.id, nodes, folder)).await.unwrap());
    }
    servers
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
    let folder = temp_dir();
    let mut nodes = entries(1, 3);
    let mut servers = started(&nodes, folder.path()).await;
    let first = client(&servers[0]).await;
    for number in 0..40 {
        first.put(&format!("key/{number}"), &"x".repeat(2000)).await.unwrap();
    }

    let mut newcomer = entries(0, 1).remove(0);
    let peer_urls = vec![format!("http://{}", newcomer.peer)];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    let added: MemberAddResponse = first.call("Cluster/MemberAdd", &add).await.unwrap();
    newcomer.id = added.member.unwrap().id;
    nodes.push(newcomer.clone());
    let mut joining = config(newcomer.id, &nodes, folder.path());
    joining.join = true;
    servers.push(Server::start(&joining).await.unwrap());
    let members = |server: &Server| server.status().members;
    wait_for_async("the newcomer votes", || async { members(&servers[3]).voters.len() == 4 }).await;
    let found = client(&servers[3]).await.get("key/39").await.unwrap();
    assert_eq!(found.unwrap().value.len(), 2000);

    // The leader, and then a follower, is asked to remove itself, and says that it is done.
    for leads in [true, false] {
        let led = leader(&servers).await;
        let gone = servers.remove(if leads { led } else { (led + 1) % servers.len() });
        let id = gone.status().node.0;
        let asked = client(&gone).await;
        let remove = MemberRemoveRequest { id };
        let left: MemberRemoveResponse = asked.call("Cluster/MemberRemove", &remove).await.unwrap();
        assert!(left.members.len() == servers.len() && left.members.iter().all(|m| m.id != id));
        timeout(TIMEOUT, gone.ended()).await.expect("it notices that it was removed, and ends");
        gone.shutdown().await;
        client(&servers[0]).await.put("after", &id.to_string()).await.unwrap();
    }
    let list = MemberListRequest::default();
    let left: MemberListResponse =
        client(&servers[0]).await.call("Cluster/MemberList", &list).await.unwrap();
    let ids: BTreeSet<_> = left.members.iter().map(|member| member.id).collect();
    assert_eq!(ids, servers.iter().map(|server| server.status().node.0).collect());
    for server in servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_may_move_at_once() {
    let folder = temp_dir();
    for value in ["here", "there"] {
        // What the store knows of the members is out of date the second time.
        let servers = started(&entries(1, 3), folder.path()).await;
        let first = client(&servers[0]).await;
        let before = first.get("place").await.unwrap();
        assert_eq!(before.is_some(), value == "there");
        first.put("place", value).await.unwrap();
        let named = || async {
            let list = MemberListRequest::default();
            let all: MemberListResponse = first.call("Cluster/MemberList", &list).await.unwrap();
            let urls = all.members.iter().flat_map(|member| &member.client_urls);
            let own = servers.iter().map(|server| format!("http://{}", server.client_address()));
            urls.cloned().eq(own)
        };
        wait_for_async("each has said where it is", named).await;
        for server in servers {
            server.shutdown().await;
        }
    }
}

/// Two of three are enough after a restart too, whichever they are and whatever happened last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_that_is_down_is_replaced_and_the_new_one_counts() {
    let folder = temp_dir();
    let nodes = entries(1, 3);
    let mut servers = started(&nodes, folder.path()).await;
    client(&servers[0]).await.put("before", "1").await.unwrap();
    servers.pop().unwrap().shutdown().await;
    let asked = client(&servers[0]).await;
    let remove = MemberRemoveRequest { id: 3 };
    asked.call::<MemberRemoveResponse>("Cluster/MemberRemove", &remove).await.unwrap();

    let mut newcomer = entries(0, 1).remove(0);
    let peer_urls = vec![format!("http://{}", newcomer.peer)];
    let add = MemberAddRequest { peer_urls, is_learner: false };
    let added: MemberAddResponse = asked.call("Cluster/MemberAdd", &add).await.unwrap();
    newcomer.id = added.member.unwrap().id;
    let mut joining =
        config(newcomer.id, &[&nodes[..2], &[newcomer.clone()]].concat(), folder.path());
    joining.join = true;
    servers.push(Server::start(&joining).await.unwrap());
    let votes = |server: &Server| server.status().members.voters.contains(&NodeId(newcomer.id));
    wait_for_async("the newcomer votes", async || servers.iter().all(votes)).await;
    // Clients that went on to ask the one that was removed would wait for nothing.
    let removed = Server::start(&config(3, &nodes, folder.path())).await.unwrap();
    timeout(TIMEOUT, removed.ended()).await.expect("it is told that it was removed, and ends");
    removed.shutdown().await;
    for server in servers {
        server.shutdown().await;
    }

    for first in [0, 1] {
        let old = config(nodes[first].id, &nodes, folder.path());
        let two = [Server::start(&old).await.unwrap(), Server::start(&joining).await.unwrap()];
        leader(&two).await;
        client(&two[1]).await.put("after", "1").await.unwrap();
        for server in two {
            server.shutdown().await;
        }
    }
}
