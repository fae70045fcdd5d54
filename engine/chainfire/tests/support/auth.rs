//! Requests with a token, and a cluster that requires one.

use serde_json::{Value, json};
use test_support::wait::wait_for;

use super::cluster::{Cluster, base64};

pub(crate) const PASSWORD: &str = "a clear password";
pub(crate) const ANONYMOUS: &str = "etcdserver: user name is empty";
pub(crate) const DENIED: &str = "etcdserver: permission denied";

impl Cluster {
    /// Repeats a call while it fails for lack of a leader.
    pub(crate) fn call_as(
        &self,
        member: usize,
        token: &str,
        path: &str,
        body: Value,
    ) -> Result<Value, String> {
        let headers = if token.is_empty() { &[][..] } else { &[("Authorization", token)] };
        let is_transient = |e: &String| e.is_empty() || e.contains("leader") || e.contains("timed");
        wait_for(path, || match self.call_with(member, path, headers, &body) {
            Err(error) if is_transient(&error) => Err(error),
            result => Ok(result),
        })
    }

    pub(crate) fn login(&self, member: usize, name: &str) -> String {
        let request = json!({ "name": name, "password": PASSWORD });
        let reply = self.call_as(member, "", "auth/authenticate", request).unwrap();
        reply["token"].as_str().unwrap().to_owned()
    }

    /// Returns the value of `key` in Base64.
    pub(crate) fn get_as(&self, member: usize, token: &str, key: &str) -> Result<Value, String> {
        let found = self.call_as(member, token, "kv/range", json!({ "key": base64(key) }));
        found.map(|found| found["kvs"][0]["value"].clone())
    }

    /// Puts `key` and enables authentication. The user `name` may read and write that key.
    pub(crate) fn enable(&self, name: &str) {
        self.put(0, "key", "value");
        let permission = json!({ "permType": "READWRITE", "key": base64("key") });
        for (path, request) in [
            ("auth/user/add", json!({ "name": "root", "password": PASSWORD })),
            ("auth/user/add", json!({ "name": name, "password": PASSWORD })),
            ("auth/role/add", json!({ "name": "role" })),
            ("auth/role/grant", json!({ "name": "role", "perm": permission })),
            ("auth/user/grant", json!({ "user": name, "role": "role" })),
            ("auth/user/grant", json!({ "user": "root", "role": "root" })),
            ("auth/enable", json!({})),
        ] {
            if let Err(error) = self.call_as(0, "", path, request) {
                // An attempt that timed out was applied.
                assert!(error.contains("already exists") || error == ANONYMOUS, "{error}");
            }
        }
    }

    pub(crate) fn assert_enabled(&self) {
        assert_eq!(self.get_as(0, "", "key"), Err(ANONYMOUS.to_owned()));
        let token = self.login(0, "app");
        assert_eq!(self.get_as(0, &token, "key"), Ok(json!(base64("value"))));
        assert_eq!(self.get_as(0, &token, "other"), Err(DENIED.to_owned()));
    }
}
