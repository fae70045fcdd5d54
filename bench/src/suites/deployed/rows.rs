//! The rows and their commands.

use crate::load::{
    Access, Keys, OnError, Plan, Prepared, Shape, Workload, command, key, sample_keys,
};

const PIPELINES: usize = 1000;
/// A mix needs more pipelines to reproduce the tail of its key distribution.
const MIX_PIPELINES: usize = 100_000;
const MIX_KEYS: u64 = 10_000;
const MIX_VALUE_BYTES: usize = 128;
const INCREMENT: &str = "local n = 0 for _, k in ipairs(KEYS) do n = n + redis.call('INCR', k) end";

/// One workload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) name: &'static str,
    /// The command. `$key` is one of 100,000 keys, `$hot` one of 1,000, and `$own`
    /// a key that no other client uses. `$script` increments its keys.
    template: &'static str,
    /// How often a pipeline repeats the template.
    pub(super) depth: usize,
    /// Replaces the template.
    mix: Option<Mix>,
}

/// Single `GET` and `SET` commands on keys that exist.
#[derive(Clone, Copy, Debug)]
struct Mix {
    read_percent: usize,
    access: Access,
}

impl Mix {
    fn pipelines(self, replicas: usize) -> Vec<(Vec<u8>, usize)> {
        let encode = |(index, number): (usize, u64)| {
            let mut bytes = Vec::new();
            if index % 100 < self.read_percent {
                command(&[b"GET", &key(number)], &mut bytes);
                return (bytes, 1);
            }
            command(&[b"SET", &key(number), &[b'x'; MIX_VALUE_BYTES]], &mut bytes);
            if replicas > 0 {
                command(&[b"WAIT", replicas.to_string().as_bytes(), b"0"], &mut bytes);
            }
            (bytes, 1 + usize::from(replicas > 0))
        };
        sample_keys(self.access, MIX_KEYS).take(MIX_PIPELINES).enumerate().map(encode).collect()
    }
}

const fn row(name: &'static str, depth: usize, template: &'static str) -> Row {
    Row { name, template, depth, mix: None }
}

const fn mix(name: &'static str, read_percent: usize, access: Access) -> Row {
    Row { mix: Some(Mix { read_percent, access }), ..row(name, 1, "") }
}

pub(super) const BULLMQ: &str = "bullmq";

pub(super) const ROWS: [Row; 12] = [
    row("set", 1, "SET $key 1"),
    row("get", 1, "GET $key"),
    row("set-p16", 16, "SET $key 1"),
    row("exists-p16", 16, "EXISTS $key"),
    row("incr-p16", 16, "INCR $hot"),
    row("mset-hot", 1, "MSET a 1 b 2"),
    row("script-hot", 1, "EVAL $script 2 a b"),
    row("mset-own", 1, "MSET $own 1 $own 2"),
    row(BULLMQ, 1, ""),
    mix("mix-50", 50, Access::Zipf),
    mix("mix-95", 95, Access::Zipf),
    mix("mix-95-uniform", 95, Access::Uniform),
];

impl Row {
    /// Returns a plan without Redis commands and without a duration.
    pub(super) fn plan(&self, clients: usize) -> Plan {
        let shape = Shape::closed_loop(self.etcd_workload().unwrap_or(Workload::Set), clients, 1);
        Plan { on_error: OnError::Count, ..Plan::new(shape, Keys::First(1000), 1) }
    }

    /// Returns the plan that writes the keys of a mix.
    pub(super) fn fill_plan(&self) -> Option<Plan> {
        let shape = Shape::closed_loop(Workload::Fill, 1, 1);
        self.mix.map(|_| Plan::new(shape, Keys::First(MIX_KEYS), MIX_VALUE_BYTES))
    }

    /// Returns the equivalent in etcd's API, if there is one.
    pub(super) fn etcd_workload(&self) -> Option<Workload> {
        match self.name {
            "set" => Some(Workload::Set),
            "get" => Some(Workload::Get),
            _ => None,
        }
    }

    /// Encodes the pipelines. One that writes ends with a `WAIT` for `replicas`, unless that is 0.
    pub(super) fn prepare(&self, clients: usize, replicas: usize, order_by_key: bool) -> Prepared {
        if let Some(mix) = self.mix {
            return Prepared { pipelines: mix.pipelines(replicas), private: false, order_by_key };
        }
        let (mut random, mut unique) = (sample_keys(Access::Uniform, 100_000), 0..);
        let mut expand = |word: &str| match word {
            "$key" => format!("key:{}", random.next().unwrap_or(0)),
            "$hot" => format!("hot:{}", random.next().unwrap_or(0) % 1000),
            "$own" => format!("own:{}:{}", unique.next().unwrap_or(0), random.next().unwrap_or(0)),
            "$script" => format!("{INCREMENT} return n"),
            word => word.to_owned(),
        };
        let reads = ["GET", "EXISTS"].iter().any(|name| self.template.starts_with(name));
        let wait = (replicas > 0 && !reads).then(|| format!("WAIT {replicas} 0"));
        let mut lines = vec![self.template; self.depth];
        lines.extend(wait.as_deref());
        let mut pipelines = vec![(Vec::new(), lines.len()); PIPELINES.max(clients)];
        for (pipeline, _) in &mut pipelines {
            for line in &lines {
                let words: Vec<String> = line.split(' ').map(&mut expand).collect();
                command(&Vec::from_iter(words.iter().map(String::as_bytes)), pipeline);
            }
        }
        let private = self.template.contains("$own");
        Prepared { pipelines, private, order_by_key }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mix_has_its_share_of_writes_and_only_they_wait() {
        let pipelines = Mix { read_percent: 95, access: Access::Zipf }.pipelines(1);
        let mut writes = 0;
        for (bytes, replies) in &pipelines {
            let text = String::from_utf8_lossy(bytes);
            assert_eq!(text.matches('*').count(), *replies);
            assert_eq!(text.contains("WAIT"), text.contains("SET"));
            writes += usize::from(text.contains("$128"));
        }
        assert_eq!(writes * 20, pipelines.len());
    }

    #[test]
    fn only_pipelines_that_write_wait_for_replicas() {
        for (name, replicas, replies) in
            [("set-p16", 0, 16), ("set-p16", 1, 17), ("exists-p16", 1, 16)]
        {
            let row = ROWS.iter().find(|row| row.name == name).unwrap();
            let prepared = row.prepare(1, replicas, false);
            let (bytes, expected) = &prepared.pipelines[0];
            let commands = bytes.iter().filter(|byte| **byte == b'*').count();
            assert_eq!((*expected, commands), (replies, replies), "{name}");
            assert_ne!(prepared.pipelines[0], prepared.pipelines[1]);
        }
    }
}
