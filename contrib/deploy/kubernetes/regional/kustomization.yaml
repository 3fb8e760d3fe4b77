apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../hub]
namePrefix: regional-
replicas:
  - {name: hub, count: 1}
labels:
  - includeSelectors: true
    pairs: {app.kubernetes.io/component: regional-hub}
patches:
  - target: {kind: StatefulSet}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_HUB_TIER, value: regional}
      - op: add
        path: /spec/template/spec/initContainers/0/env/-
        value: {name: TIER, value: regional}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_PARENT_HUB, value: global-hub-0}
