apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../hub]
namePrefix: local-
replicas:
  - {name: hub, count: 2}
labels:
  - includeSelectors: true
    pairs: {app.kubernetes.io/component: local-hub}
patches:
  - target: {kind: StatefulSet}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_HUB_TIER, value: local}
      - op: add
        path: /spec/template/spec/initContainers/0/env/-
        value: {name: TIER, value: local}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_PARENT_HUB, value: regional-hub-0}
