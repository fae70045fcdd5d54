//! A replicated store of texts. Try `cargo run -p ranges-server -- dev`.

mod service;

fn main() -> std::process::ExitCode {
    ranges_server::run(service::Store)
}
