//! Connects to a node with the cluster's secret.

use std::error::Error;
use std::{env, fs};

use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// Returns the endpoint of a `host:port` with the secret in `RAFT_TLS_SECRET_FILE`, or plaintext if that is not set.
pub fn endpoint_from_environment(address: &str) -> Result<Endpoint, Box<dyn Error>> {
    let Some(file) = env::var_os("RAFT_TLS_SECRET_FILE") else {
        return Ok(Endpoint::from_shared(format!("http://{address}"))?);
    };
    let secret = fs::read(&file).map_err(|error| format!("cannot read the secret {}: {error}", file.display()))?;
    // During a rotation, the file has two secrets. This presents the first, and trusts both.
    let tls = ClientTlsConfig::new()
        .identity(Identity::from_pem(&secret, &secret))
        .ca_certificate(Certificate::from_pem(&secret))
        .domain_name("pyraft-lite.invalid");
    Ok(Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls)?)
}
