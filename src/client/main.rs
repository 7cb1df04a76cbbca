//! The client-only `shoal` binary.

fn main() -> std::process::ExitCode {
    shoal_client::standalone::run(option_env!("SOURCE_COMMIT"))
}
