apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../hub]
namePrefix: global-
replicas:
  - {name: hub, count: 3} # set the number here: `bootstrap_expect` follows it
labels:
  - includeSelectors: true
    pairs: {app.kubernetes.io/component: global-hub}
patches:
  - target: {kind: StatefulSet}
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_HUB_TIER, value: global}
      - op: add
        path: /spec/template/spec/initContainers/0/env/-
        value: {name: TIER, value: global}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_FEDERATION__SEEDS, value: "mpreg-global:8082"}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: MPREG_FEDERATION__BOOTSTRAP_EXPECT, value: "3"}
replacements:
  - source: {kind: StatefulSet, fieldPath: spec.replicas}
    targets:
      - select: {kind: StatefulSet}
        fieldPaths: ["spec.template.spec.containers.0.env.[name=MPREG_FEDERATION__BOOTSTRAP_EXPECT].value"]
