# Restricts access to the pods of mpreg: kubectl apply -f network-policy.yaml
# Your network plugin must support policies, and the pods need the label `app.kubernetes.io/name: mpreg`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mpreg
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: mpreg}
  policyTypes: [Ingress]
  ingress:
    - from: # the nodes of the federation: here, and in other clusters
        - podSelector:
            matchLabels: {app.kubernetes.io/name: mpreg}
        - ipBlock: {cidr: 10.0.0.0/24}
      ports: # gossip, membership, consensus and routing
        - {protocol: TCP, port: 8081}
        - {protocol: UDP, port: 8081}
        - {protocol: TCP, port: 8082}
        - {protocol: UDP, port: 8082}
        - {protocol: TCP, port: 8083}
        - {protocol: UDP, port: 8083}
        - {protocol: TCP, port: 8084}
    - from: # the internal network: operators, Prometheus, and programs with the client library
        - namespaceSelector: {}
      ports: # the HTTP API, clients, and the metrics
        - {protocol: TCP, port: 8080}
        - {protocol: TCP, port: 8084}
        - {protocol: TCP, port: 9090}
