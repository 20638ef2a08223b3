apiVersion: v1
kind: Secret
stringData: {password: hunter2}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaMirrorMaker2
metadata:
  annotations: {note: hunter2}
spec:
  replicas: 2
  connectCluster: west
  template:
    connectContainer:
      env: [{name: TOKEN, value: hunter2}]
  clusters:
    - alias: scram
      bootstrapServers: scram:9093
      tls:
        trustedCertificates: [{secretName: scram-ca, certificate: ca.crt}]
      authentication:
        type: scram-sha-512
        username: hunter2
        passwordSecret: {secretName: mm2-user, password: password}
      config: {ssl.protocol: TLSv1.2, vendor.token: hunter2}
    - alias: oauth
      bootstrapServers: oauth:9093
      tls: {}
      authentication:
        type: oauth
        clientId: hunter2
        clientSecret: {secretName: idp, key: secret}
        tokenEndpointUri: https://idp.example.com/token
        audience: kafka
    - alias: west
      bootstrapServers: west:9092
      config: {config.storage.replication.factor: -1}
  mirrors:
    - sourceCluster: scram
      targetCluster: west
      topicsPattern: orders.*
      topicsBlacklistPattern: orders-test
      groupsPattern: shop-.*
      sourceConnector:
        tasksMax: 4
        config: {topics: overridden, replication.factor: -1, replication.policy.separator: _}
      checkpointConnector:
        config: {groups.exclude: shop-test, sync.group.offsets.enabled: true}
    - sourceCluster: oauth
      targetCluster: west
      sourceConnector: {}
    - sourceCluster: west
      targetCluster: scram
      heartbeatConnector: {}
---
apiVersion: v1
kind: List
items:
  - apiVersion: kafka.strimzi.io/v1
    kind: KafkaMirrorMaker2
    spec:
      target: {alias: west, bootstrapServers: 'west:9092', groupId: mm2}
      mirrors:
        - source:
            alias: mtls
            bootstrapServers: mtls:9093
            tls:
              trustedCertificates: [{secretName: mtls-ca, pattern: '*.crt'}]
            authentication:
              type: tls
              certificateAndKey: {secretName: mtls-user, certificate: user.crt, key: user.key}
          sourceConnector:
            config: {replication.policy.class: com.example.Policy}
        - source:
            alias: msk
            bootstrapServers: msk:9098
            tls: {trustedCertificates: []}
            authentication:
              type: custom
              sasl: true
              config:
                sasl.mechanism: AWS_MSK_IAM
                sasl.jaas.config: software.amazon.msk.auth.iam.IAMLoginModule required awsRoleExternalId="hunter2";
                sasl.client.callback.handler.class: software.amazon.msk.auth.iam.IAMClientCallbackHandler
          sourceConnector: {}
---
