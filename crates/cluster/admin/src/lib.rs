//! Administrative operations, for the command line and the RDS API alike.
