//! Certificates, identities and mutual TLS between Sixfold's processes.
