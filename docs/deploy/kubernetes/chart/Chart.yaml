apiVersion: v2
name: orbweb
description: A cluster of Orbweb nodes, which deliver realtime messages between users
type: application
version: 0.8.0
appVersion: 0.8.0
