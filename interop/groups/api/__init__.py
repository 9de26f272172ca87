"""The responses of each service, compared with etcd's."""
