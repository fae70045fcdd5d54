//! Sends long commands and transactions.

use super::{Client, Host};

/// Sends a command with `count` times `words`, in which `#` stands for a number.
pub fn fill(host: &mut Host, client: &mut Client, command: &str, words: &str, count: usize) {
    for first in (0..count).step_by(2000) {
        let numbers = first..count.min(first + 2000);
        let words = numbers.map(|n| format!(" {}", words.replace('#', &n.to_string())));
        assert!(
            !client.text(host, &format!("{command}{}", String::from_iter(words))).starts_with('-')
        );
    }
}

/// Returns the reply to EXEC.
pub fn exec(host: &mut Host, client: &mut Client, commands: &[&str]) -> String {
    client.send(host, format!("MULTI\r\n{}\r\n", commands.join("\r\n")).as_bytes());
    client.text(host, "EXEC")
}
