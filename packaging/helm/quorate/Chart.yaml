apiVersion: v2
name: quorate
description: An etcd-compatible store whose members join, grow and return from a lost volume by themselves
type: application
version: 0.5.0
appVersion: "0.5.0"
# Since 1.27 a StatefulSet deletes the claims of pods that it no longer has, and makes a deleted claim again.
kubeVersion: ">=1.27.0-0"
