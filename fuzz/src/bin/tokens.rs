//! Any bytes as a bearer token: none is believed.
#![no_main]

/// Claims that a signature would make good.
const CLAIMS: &str = r#""sub":"a","aud":[],"exp":9,"iat":1,"nbf":1,"jti":"a",
"kubernetes.io":{"namespace":"a","serviceaccount":{"name":"a","uid":"a"}}"#;

fn seed(algorithm: &str) -> String {
    let (issuer, claims) = (shoal_api::credentials::tokens::ISSUER, CLAIMS.replace('\n', ""));
    format!("{{\"alg\":\"{algorithm}\",\"kid\":\"KID\"}}\n{{\"iss\":\"{issuer}\",{claims}}}\n{}", "\0".repeat(64))
}

shoal_fuzz::target!(seeds: ["ES256", "HS256", "none"].map(seed), |bytes| shoal_api::fuzz::token(bytes));
