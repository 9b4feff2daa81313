//! Sixfold installed on hosts: set-up, the host service and maintenance.
