apiVersion: v2
name: quire
description: A cluster of Quire brokers, which also serve Kafka's clients
type: application
version: 0.2.1
appVersion: "0.2.1"
kubeVersion: ">=1.25.0-0"
