apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hub
spec:
  serviceName: mpreg
  replicas: 1
  podManagementPolicy: Parallel # a pool needs most of its voters, so start them in parallel
  selector:
    matchLabels: {app.kubernetes.io/name: mpreg}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mpreg}
    spec:
      enableServiceLinks: false # a Service named mpreg-... would add variables that begin with MPREG_
      terminationGracePeriodSeconds: 45 # longer than node.drain_timeout, so that requests in flight can finish
      securityContext:
        runAsNonRoot: true
        runAsUser: 900
        fsGroup: 900
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: mpreg}
      initContainers:
        # Each pod gets a certificate for its name and its address. Only this container sees the key of the CA.
        - name: certificate
          image: mpreg
          command: [sh, -ec]
          args:
            - |
              rm -rf /scratch/* && cp -L /ca/* /scratch
              mpreg tls cert create --node $POD --hub-tier $TIER --days 3650 --dir /scratch --out /scratch/out \
                --host $ADDRESS --host $POD.mpreg --host mpreg-clients --host mpreg-clients.$NAMESPACE.svc
              cp /scratch/out/$POD.pem /run/tls/node.pem
              cp /scratch/out/$POD.key /run/tls/node.key
              cp /ca/ca.pem /run/tls/ca.pem
              rm -rf /scratch/*
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ca, mountPath: /ca}
            - {name: scratch, mountPath: /scratch}
            - {name: tls, mountPath: /run/tls}
      containers:
        - name: mpreg
          image: mpreg
          envFrom:
            - secretRef: {name: mpreg}
          env:
            - name: MPREG_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MPREG_NETWORK__ADVERTISE_HOST
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: MPREG_REGION, value: us-east}
          ports:
            - {name: http, containerPort: 8080}
            - {name: gossip, containerPort: 8081}
            - {name: membership, containerPort: 8082}
            - {name: consensus, containerPort: 8083}
            - {name: routing, containerPort: 8084}
            - {name: metrics, containerPort: 9090}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            failureThreshold: 1
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mpreg}
            - {name: config, mountPath: /etc/mpreg}
            - {name: tls, mountPath: /run/tls, readOnly: true}
      volumes:
        - name: config
          configMap: {name: mpreg}
        - name: ca
          secret: {secretName: mpreg-ca}
        - name: scratch
          emptyDir: {medium: Memory}
        - name: tls
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: hub
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: mpreg}
