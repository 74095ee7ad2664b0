apiVersion: v2
name: quire
description: A cluster of Quire brokers, which also serve Kafka's clients
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.25.0-0"
