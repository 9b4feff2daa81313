apiVersion: v2
name: sixfold
description: Aurora's architecture for stock PostgreSQL and MariaDB, with one resource per database
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
keywords: [postgresql, mariadb, database, operator]
