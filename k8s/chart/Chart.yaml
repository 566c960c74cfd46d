apiVersion: v2
name: paxos
description: A Multi-Paxos coordination service whose only transport is SSH
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: '>=1.29.0-0'
