//! Flags of the commands that reach an S3 bucket.

use std::path::PathBuf;

use clap::Args;

/// Flags for a repository in an S3 bucket.
#[derive(Debug, Args)]
pub struct S3Flags {
    /// File with the keys, in the format of AWS credentials files [default: $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE")]
    pub s3_credentials_file: Option<PathBuf>,
    /// PEM file with the CA of the S3 endpoint [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    pub s3_ca_file: Option<PathBuf>,
}
