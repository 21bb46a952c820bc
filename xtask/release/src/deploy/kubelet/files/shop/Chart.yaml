apiVersion: v2
name: shop
description: An application with its own etcd, whose objects have the names that Bitnami's chart uses
version: 1.0.0
