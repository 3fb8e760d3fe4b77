# The names of the pods. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: mpreg
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: mpreg}
  ports:
    - {name: http, port: 8080}
    - {name: routing, port: 8084}
---
# The seed name of the global hubs: one address for each. They are not ready until they have met.
apiVersion: v1
kind: Service
metadata:
  name: mpreg-global
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: mpreg, app.kubernetes.io/component: global-hub}
  ports:
    - {name: membership, port: 8082}
---
# Where programs and operators connect: any local hub that is ready.
apiVersion: v1
kind: Service
metadata:
  name: mpreg-clients
spec:
  selector: {app.kubernetes.io/name: mpreg, app.kubernetes.io/component: local-hub}
  ports:
    - {name: http, port: 8080}
    - {name: routing, port: 8084}
