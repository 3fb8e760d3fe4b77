# A federation in Kubernetes: three global hubs, one regional hub, and local hubs.
#
#     kubectl create secret generic mpreg --from-literal=GOSSIP_KEY="$(openssl rand -base64 32)" \
#         --from-literal=JWT_SECRET_KEY="$(openssl rand -base64 32)"
#     mpreg tls ca create --federation planet --dir ca
#     kubectl create secret generic mpreg-ca --from-file=ca
#     kubectl apply --kustomize contrib/deploy/kubernetes
#
# All ports use TLS. Give programs ca/ca.pem as MPREG_CA_FILE, and keep ca/ca.key secret.
# Put your image into `images`. `network-policy.yaml` in the parent directory restricts access to the pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [service.yaml, global, regional, local]
images:
  - {name: mpreg, newName: registry.example.com/mpreg, newTag: 0.6.0}
configMapGenerator:
  - {name: mpreg, files: [hub.yaml]}
