terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "endpoint" { type = string }
variable "password" { type = string }

provider "aws" {
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  skip_metadata_api_check     = true
  endpoints { rds = var.endpoint }
}

resource "aws_rds_cluster_parameter_group" "orders" {
  name   = "orders"
  family = "aurora-postgresql15"
  parameter {
    name  = "work_mem"
    value = "9MB"
  }
}

resource "aws_rds_cluster" "orders" {
  cluster_identifier              = "orders"
  engine                          = "aurora-postgresql"
  engine_version                  = "15"
  database_name                   = "shop"
  master_username                 = "boss"
  master_password                 = var.password
  db_cluster_parameter_group_name = aws_rds_cluster_parameter_group.orders.name
  backup_retention_period         = 5
  preferred_backup_window         = "03:00-04:00"
  final_snapshot_identifier       = "last"
  tags                            = { team = "shop" }
}

resource "aws_rds_cluster_instance" "orders" {
  count              = 2
  identifier         = "orders-${count.index + 1}"
  cluster_identifier = aws_rds_cluster.orders.id
  engine             = aws_rds_cluster.orders.engine
  instance_class     = "db.r6g.large"
}

resource "aws_rds_cluster_endpoint" "reports" {
  cluster_identifier          = aws_rds_cluster.orders.id
  cluster_endpoint_identifier = "reports"
  custom_endpoint_type        = "READER"
}
