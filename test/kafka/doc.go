// Package kafka runs Apache Kafka for tests: brokers, command-line tools, Java clients and
// MirrorMaker 2, all as JVM processes on 127.0.0.1. Maven resolves the jars listed in poms/ once
// per machine.
//
// Start reading at [Cluster]. [Start] runs a cluster for one test, and [New] creates one that
// tests can share. [Tool] and [Host] run Kafka's tools, and [StartJava] runs producers and
// consumers. [Require] skips a test if JDK 17 or Maven is missing, or fails it if CI=true.
//
// Releases from 3.3 run in KRaft combined mode. Older releases use ZooKeeper.
package kafka
