//! CPU sets, cgroups, file limits, file systems, seccomp and systemd.

use std::io::Read;
use std::os::unix::net::UnixDatagram;

use test_support::ports;
use test_support::process::memory_bytes;
use test_support::resp::text;
use test_support::restrictions::{IO_URING_CALLS, check_unit, deny, on_ext4, with_file_limit};

use super::*;
use crate::support::node::metric;

fn allowed_cpus(task: &Path) -> String {
    let status = fs::read_to_string(task.join("status")).unwrap();
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    list.unwrap().trim().to_owned()
}

/// Returns the allowed CPUs of each shard thread, and of the threads that inherit its name.
fn shard_cpus(node: &Process) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
    let is_shard =
        |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|n| n.contains("-shard-"));
    let shards = tasks.map(|task| task.unwrap().path()).filter(is_shard);
    shards.map(|task| allowed_cpus(&task)).collect()
}

#[test]
fn shards_stay_within_the_allowed_cpus() {
    let own = allowed_cpus(Path::new("/proc/self"));
    let last = own.rsplit([',', '-']).next().unwrap();
    for cores in [1, 2] {
        let (site, mut command) = (Site::new(), Command::new("taskset"));
        command.args(["-c", last, PROGRAM]);
        let node = site.start(command, &format!("pin = true\ncores = {cores}"));
        let cpus = shard_cpus(&node);
        println!("taskset -c {last}, {cores} cores: shards run on {cpus:?}");
        assert!(cpus.len() >= cores && cpus.iter().all(|cpu| cpu == last));
        assert_eq!(node.output().contains("run unpinned"), cores == 2, "{}", node.output());
    }
}

#[test]
fn cores_run_on_the_listed_cpus() {
    let own = allowed_cpus(Path::new("/proc/self"));
    let (site, last) = (Site::new(), own.rsplit([',', '-']).next().unwrap());
    let (code, output) =
        run(site.command(flaredb(), "pin = true\ncores = 2").args(["--cpus", last]));
    assert_ne!(code, 0);
    shows(&output, "expected a CPU for each core");

    let node = site.start(flaredb(), &format!("pin = true\ncores = 'auto'\ncpus = '{last}'"));
    let cpus = shard_cpus(&node);
    assert!(!cpus.is_empty() && cpus.iter().all(|cpu| cpu == last), "{cpus:?}");
}

#[test]
fn a_node_that_may_not_pin_runs_unpinned() {
    let (site, mut command) = (Site::new(), flaredb());
    deny(&mut command, libc::SYS_sched_setaffinity);
    shows(&site.start(command, "pin = true").output(), "cannot pin threads");
}

/// Returns a command that runs the server with this limit on locked memory.
fn with_memlock_limit(bytes: u64) -> Command {
    let mut command = Command::new("prlimit");
    command.arg(format!("--memlock={bytes}"));
    // The limit does not apply with CAP_IPC_LOCK, and newer kernels then leave `VmPin` at 0.
    // Only root has the capability, and only root can drop it.
    if test_support::is_root() {
        command.args(["setpriv", "--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"]);
    }
    command.arg(PROGRAM);
    command
}

#[test]
fn a_node_tries_to_run_with_64_kib_of_locked_memory() {
    let site = Site::new();
    let command = site.command(with_memlock_limit(64 << 10), "cores = 2\ngroups = 2");
    let mut node = Process::spawn(command, &site.path("log"));
    let is_written = || ask(site.client, &["SET", "key", "value"]).is_ok_and(|it| it == text("OK"));
    wait_for("the node serves or exits", || is_written() || !node.is_running());
    if node.is_running() {
        return node.terminate();
    }
    // Some kernels charge the rings themselves to the limit.
    shows(&node.output(), &std::io::Error::from_raw_os_error(libc::ENOMEM).to_string());
    shows(&node.output(), "containerd");
}

#[test]
fn a_node_leaves_the_usual_locked_memory_limit_to_others() {
    for cores in [1, 2] {
        let site = Site::new();
        let node = site.start(with_memlock_limit(8 << 20), &format!("cores = {cores}"));
        let pinned = memory_bytes(node.pid(), "VmPin:");
        assert!((1..=cores * (256 << 10)).contains(&pinned), "{cores} cores pin {pinned} bytes");
    }
}

#[test]
fn idle_clients_do_not_take_the_files_of_the_wal() {
    server_common::files::raise_limit();
    for hard in [1024, 4096] {
        let (site, http) = (Site::new(), ports::address());
        let settings =
            format!("segment_bytes = '256KB'\nsnapshot_log_bytes = '256KB'\nhttp = '{http}'");
        let node = site.start(with_file_limit(PROGRAM, 1024, hard), &settings);
        let mut writer = site.connect();
        assert_eq!(writer.call(&["PING"]).unwrap(), text("PONG"));
        let idle = [vec![site.client; 1100], vec![http; 300]].concat();
        let idle = Vec::from_iter(idle.iter().map(|to| TcpStream::connect(to).unwrap()));
        let reply = site.connect().call(&["PING"]).unwrap();
        println!("hard limit {hard}: client 1102 gets {reply:?}");
        let refusal = Reply::Error("ERR max number of clients reached".to_owned());
        assert_eq!(reply, if hard == 1024 { refusal } else { text("PONG") });
        // Enough for new segments and snapshots.
        for _ in 0..60 {
            assert_eq!(writer.call(&["SET", "k", &"v".repeat(30_000)]).unwrap(), text("OK"));
        }
        shows(&node.output(), "connections_max is reduced");
        assert!(!node.output().contains("Too many open files"), "{}", node.output());
        drop(idle);
        let is_served = || ask(site.client, &["PING"]).is_ok_and(|reply| reply == text("PONG"));
        wait_for("new clients are served", is_served);
    }
}

#[test]
fn idle_http_connections_do_not_lock_out_probes() {
    server_common::files::raise_limit();
    let (site, http) = (Site::new(), ports::address());
    let _node = site.start(with_file_limit(PROGRAM, 1024, 1024), &format!("http = '{http}'"));
    let send = |request: &str| {
        let mut stream = test_support::connect(http);
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    // Silent, stalled within a request, and kept alive after one. The limit is 64.
    for request in ["", "GET /livez HT", "GET /livez HTTP/1.1\r\nhost: a\r\n\r\n"] {
        for count in [64, 640] {
            let _idle = Vec::from_iter((0..count).map(|_| send(request)));
            let mut response = String::new();
            send("GET /livez HTTP/1.0\r\n\r\n").read_to_string(&mut response).unwrap();
            assert!(response.ends_with("ok\n"), "{count} times {request:?}: {response:?}");
        }
    }
}

#[test]
fn data_on_tmpfs_gets_a_warning() {
    let (site, memory) = (Site::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    let node = site.start(flaredb(), &format!("data = {:?}", memory.path()));
    shows(&node.output(), "in-memory file system");
}

#[test]
fn fast_commit_and_a_faulty_debian_kernel_get_warnings() {
    for (feature, debian, warns) in
        [("fast_commit", "6.1.64-1", true), ("^fast_commit", "6.1.66-1", false)]
    {
        let site = Site::new();
        let Some(command) = on_ext4(PROGRAM, site.dir.path(), feature, debian) else { return };
        let output = site.start(command, "").output();
        if warns {
            shows(&output, "ext4 fast_commit is enabled");
            shows(&output, "this kernel (6.1.64)");
        } else {
            assert!(!output.contains("is known to") && !output.contains("in-memory"), "{output}");
        }
    }
}

#[test]
fn a_denied_io_uring_call_is_named() {
    for (call, name) in IO_URING_CALLS {
        let (site, mut command) = (Site::new(), flaredb());
        deny(&mut command, call);
        let mut node = Process::spawn(site.command(command, ""), &site.path("log"));
        assert_eq!(node.wait().code(), Some(1));
        let output = node.output();
        shows(&output, &format!("{name} failed"));
        assert!(output.contains("allows io_uring_setup, io_uring_enter and io_uring_register"));
        assert!(!output.contains("panicked") && !site.path("data").exists(), "{output}");
    }
}

#[test]
fn systemd_accepts_the_unit_for_any_path() {
    check_unit(PROGRAM, Site::new().dir.path());
}

#[test]
fn systemd_is_told_of_readiness_and_of_errors_that_a_restart_does_not_fix() {
    let (site, sockets) = (Site::new(), tempfile::tempdir().unwrap());
    let manager = UnixDatagram::bind(sockets.path().join("notify")).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let managed = |settings| {
        let mut command = site.command(flaredb(), settings);
        command.env("NOTIFY_SOCKET", sockets.path().join("notify"));
        command
    };
    let mut node = Process::spawn(managed(""), &site.path("log"));
    let mut message = [0; 7];
    manager.recv(&mut message).unwrap();
    assert_eq!((&message, site.call("PING")), (b"READY=1", text("PONG")));
    node.terminate();

    shows(&run(flaredb().args(["generate", "systemd"])).1, "RestartPreventExitStatus=2 78");
    assert_eq!(run(&mut managed("unknown = 1")).0, 2);
    // A missing file may appear later.
    assert_eq!(run(&mut managed("http_tls = { cert = 'no', key = 'no' }")).0, 1);
    assert_eq!(run(&mut managed("tls = { cert = 'no', key = 'no', ca = 'no' }")).0, 1);
    let mut unconfigured = managed("");
    fs::remove_file(site.path("node.toml")).unwrap();
    assert_eq!(run(&mut unconfigured).0, 1);
    let invalid = "http_tls = { cert = '/dev/null', key = '/dev/null' }";
    for settings in ["groups = 2", "cluster = 'other'", invalid] {
        assert_eq!(run(&mut managed(settings)).0, 78, "{settings}");
        assert_eq!(run(site.command(flaredb(), settings).env_remove("NOTIFY_SOCKET")).0, 1);
    }
}

#[test]
fn the_memory_limit_follows_that_of_the_cgroup() {
    // In a mount namespace, files stand in for those of both cgroup versions.
    let script = "mount -t tmpfs tmpfs /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && \
                  echo 1048576 | tee memory.max > memory/memory.limit_in_bytes && \
                  exec \"$0\" \"$@\"";
    let limited = |program| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, program]);
        command
    };
    if !limited("true").output().is_ok_and(|output| output.status.success()) {
        return test_support::skip("cannot mount a file system");
    }
    let (site, http) = (Site::new(), ports::address());
    let mut node = site.start(limited(PROGRAM), "");
    shows(site.call("INFO memory").text(), "maxmemory:524288");
    assert_eq!(site.call("SETRANGE large 600000 v"), Reply::Integer(600_001));
    wait_for("writes are refused", || site.call("SET k v").error_code() == Some("OOM"));
    assert_eq!(site.call("DEL large"), Reply::Integer(1));
    node.terminate();

    // Without a limit on the keys, that of the cgroup is reported and refuses no write.
    let mut node = site.start(limited(PROGRAM), &format!("http = '{http}'\nmemory_bytes_max = 0"));
    for field in ["maxmemory:1048576", "total_system_memory:1048576", "state:nearly_full"] {
        shows(site.call("INFO memory").text(), field);
    }
    assert_eq!(site.call("SET k v"), text("OK"));
    node.wait_for_output("raise the cgroup's limit");
    assert_eq!(site.call("CONFIG SET maxmemory 5000000"), text("OK"));
    // Both limits are watched.
    for field in ["maxmemory:5000000", "maxmemory_state:nearly_full"] {
        shows(site.call("INFO memory").text(), field);
    }
    let (code, status) = run(flaredb().args(["status", "--at", &http.to_string()]));
    assert_eq!(code, 1, "{status}");
    shows(&status, "(the cgroup's limit)");
    assert!(metric(http, "memory_used_percent") > Some(100));
}
