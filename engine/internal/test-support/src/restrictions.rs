//! Runs a server under the restrictions of containers and unusual hosts.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

/// The io_uring system calls and their names.
pub const IO_URING_CALLS: [(libc::c_long, &str); 3] = [
    (libc::SYS_io_uring_setup, "io_uring_setup"),
    (libc::SYS_io_uring_enter, "io_uring_enter"),
    (libc::SYS_io_uring_register, "io_uring_register"),
];

/// Makes one system call fail with `EPERM` in the child, as a container's seccomp profile does.
pub fn deny(command: &mut Command, call: libc::c_long) {
    // SAFETY: the closure only makes two system calls, which is safe between fork and exec.
    unsafe { command.pre_exec(move || crate::seccomp::deny_on_this_thread(call, libc::EPERM)) };
}

/// Returns a command that runs `program` with these soft and hard limits on open files.
pub fn with_file_limit(program: &str, soft: usize, hard: usize) -> Command {
    let mut command = Command::new("prlimit");
    command.arg(format!("--nofile={soft}:{hard}")).arg(program);
    command
}

/// Returns a command that runs `program` in a mount namespace of its own. There, `dir/data` is a
/// new ext4 with this feature option, and the kernel looks like Debian's with this package version.
/// Returns `None` without the privilege to mount.
pub fn on_ext4(program: &str, dir: &Path, feature: &str, debian: &str) -> Option<Command> {
    let image = dir.join("image");
    File::create(&image).unwrap().set_len(512 << 20).unwrap();
    fs::create_dir(dir.join("data")).unwrap();
    fs::write(dir.join("version"), format!("#1 SMP Debian {debian} (2023-11-30)\n")).unwrap();
    let script = "mount -o loop image data && mount --bind version /proc/sys/kernel/version && \
                  exec \"$0\" \"$@\"";
    let within = |program| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, program]).current_dir(dir);
        command
    };
    let succeeds = |command: &mut Command| command.output().is_ok_and(|o| o.status.success());
    let mut format = Command::new("/sbin/mkfs.ext4");
    if !succeeds(format.args(["-q", "-F", "-O", feature]).arg(image))
        || !succeeds(&mut within("true"))
    {
        crate::skip("cannot make and mount an ext4 image");
        return None;
    }
    Some(within(program))
}

/// Generates a unit for a copy of `program` under an awkward path, and has systemd verify it.
pub fn check_unit(program: &str, dir: &Path) {
    let (binary, unit) = (dir.join("my 100% bin/server"), dir.join("server.service"));
    fs::create_dir(binary.parent().unwrap()).unwrap();
    fs::hard_link(program, &binary).unwrap();
    fs::create_dir(dir.join("a b")).unwrap();
    let settings = "data = '/mnt/5% \"full\"/data'\nbackup_dir = '/mnt/backups'";
    fs::write(dir.join("a b/node.toml"), settings).unwrap();
    let mut generate = Command::new(&binary);
    generate.args(["generate", "systemd", "--config", "a b/node.toml"]).current_dir(dir);
    let text = String::from_utf8(generate.output().unwrap().stdout).unwrap();
    let dir = dir.canonicalize().unwrap().display().to_string();
    let start =
        format!("ExecStart=\"{dir}/my 100%% bin/server\" start --config \"{dir}/a b/node.toml\"");
    assert!(text.lines().any(|line| line == start), "{text}");
    assert!(!text.contains("ProtectHome") && !text.contains("ProtectSystem=strict"), "{text}");
    assert!(text.contains("\nStartLimitIntervalSec=0\n"), "{text}");
    let mounts = r#"RequiresMountsFor="/mnt/5%% \"full\"/data" /mnt/backups /var/lib/"#;
    assert!(text.lines().any(|line| line.starts_with(mounts)), "{text}");
    fs::write(&unit, &text).unwrap();
    match Command::new("systemd-analyze").arg("verify").arg(&unit).output() {
        Ok(output) => {
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(!errors.contains("server.service"), "{errors}");
        }
        Err(_) => crate::skip("systemd-analyze is not installed"),
    }
}
