//! The actions that the planner requests, and the responses of the ACME server as the planner sees them.

use std::collections::BTreeSet;
use std::time::Duration;

use super::stored::{Challenge, Order, PrivateKeyPem, Validity};
use crate::Command;
use shoal_model::Timestamp;

/// The next step for one certificate.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send the request, and pass the result to `CertificateJob::react`.
    Call(AcmeRequest),
    /// Execute the commands in order, stop at the first failure, and plan again. Creating an existing object is a failure.
    Write(Vec<Command>),
    /// Plan again after this time.
    Wait(Duration),
}

/// An operation on the ACME server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcmeRequest {
    /// Generates a private key and creates an order. `is_replacement` names the current certificate in it (RFC 9773).
    Place { hosts: BTreeSet<String>, is_replacement: bool },
    /// Reads the order, with its challenges unless they are accepted, and with its certificate if there is one.
    Fetch(Order),
    /// Waits until the proxies answer the challenges, and asks the server to validate them.
    Accept(Order),
    /// Submits the certificate signing request.
    Finalize(Order),
    /// Reads the suggested renewal window of the current certificate.
    RenewalInfo,
}

/// The result of a [`AcmeRequest`] that succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcmeResponse {
    Placed {
        url: String,
        key: PrivateKeyPem,
    },
    /// The challenges of the hosts that are not validated yet.
    Challenges(Vec<Challenge>),
    /// `silent_nodes` did not answer the challenges in time.
    Accepted {
        silent_nodes: Vec<String>,
    },
    /// All hosts are validated.
    Ready,
    /// The server is validating or signing.
    InProgress {
        retry_after: Option<Duration>,
    },
    /// A PEM chain for the key and the hosts of the order.
    Issued {
        chain: String,
        validity: Validity,
    },
    /// `window` is `None` if the server does not offer ARI.
    RenewalWindow {
        window: Option<(Timestamp, Timestamp)>,
        retry_after: Option<Duration>,
    },
}

/// Why a [`AcmeRequest`] or a write failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AcmeFailure {
    /// If true, the order cannot succeed any more. Otherwise the same request may succeed later.
    pub ends_order: bool,
    pub message: String,
    /// The hosts that the server blames.
    pub hosts: BTreeSet<String>,
    pub retry_after: Option<Duration>,
}

impl AcmeFailure {
    /// A failure that leaves the order open.
    pub fn temporary(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }

    /// A failure that ends the order.
    pub fn terminal(message: impl Into<String>) -> Self {
        Self { ends_order: true, ..Self::temporary(message) }
    }
}
