//! Generates the private key of a pod certificate, and the PKCS#10 request that proves its possession.

use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::process::Command;
use tokio::sync::Semaphore;

use crate::Error;

/// An Ed25519 key in PKCS#8 version 1 (RFC 8410), up to its seed. `ring` writes version 2, which OpenSSL 3.0 rejects.
const ED25519_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
const RSA_TIMEOUT: Duration = Duration::from_mins(2);
/// An RSA key takes seconds of CPU time, so the node generates one at a time.
static RSA_TURN: Semaphore = Semaphore::const_new(1);

/// A new private key.
pub struct PodKey {
    /// The key in PKCS#8.
    pub key_pem: String,
    /// A request without a subject, as DER in base64.
    pub request: String,
}

/// Generates a key of a `podCertificate` source's `keyType`. RSA needs the program `openssl`.
pub async fn generate(key_type: &str) -> Result<PodKey, Error> {
    let failed = |cause: String| Error::System(format!("failed to generate a key of type {key_type}: {cause}"));
    let key = match key_type {
        "ECDSAP256" => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
        "ECDSAP384" => KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        "ED25519" => {
            let mut seed = [0; 32];
            SystemRandom::new().fill(&mut seed).map_err(|_| failed("the kernel returned no random bytes".into()))?;
            KeyPair::try_from([ED25519_PREFIX.as_slice(), seed.as_slice()].concat().as_slice())
        }
        "RSA3072" => KeyPair::from_pem(&generate_rsa(3072).await.map_err(failed)?),
        "RSA4096" => KeyPair::from_pem(&generate_rsa(4096).await.map_err(failed)?),
        _ => return Err(failed("the type is not supported".into())),
    };
    let key = key.map_err(|error| failed(error.to_string()))?;
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    let request = parameters.serialize_request(&key).map_err(|error| failed(error.to_string()))?;
    Ok(PodKey { key_pem: key.serialize_pem(), request: STANDARD.encode(request.der()) })
}

/// `ring` signs with RSA keys but does not generate them.
async fn generate_rsa(bits: u32) -> Result<String, String> {
    let _turn = RSA_TURN.acquire().await;
    let mut command = Command::new("openssl");
    command.args(["genpkey", "-algorithm", "RSA", "-pkeyopt", &format!("rsa_keygen_bits:{bits}")]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(RSA_TIMEOUT, command.output()).await.map_err(|_| "openssl timed out")?;
    let output = output.map_err(|error| format!("cannot run openssl: {error}; install it, or use another keyType"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(format!("openssl failed: {}", errors.lines().last().unwrap_or_default()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
