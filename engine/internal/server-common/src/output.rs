//! The standard output of a running server.

/// Like `println!`, but ignores a write error. A server keeps running, and still shuts down
/// cleanly, after the reader of its output has exited.
#[macro_export]
macro_rules! print_line {
    ($($argument:tt)*) => {{
        use ::std::io::Write as _;
        let _ = writeln!(::std::io::stdout(), $($argument)*);
    }};
}
