# Three key-value nodes and two of each other service. See docs/deployment/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: fastcore

resources: [gateway.yaml, kv.yaml, realtime.yaml, tasks.yaml, worker.yaml]

images:
  - {name: fastcore, newName: registry.example.com/fastcore, newTag: 0.2.0}  # built from the repository's Dockerfile
  - {name: application, newName: registry.example.com/application, newTag: 1.0.0}  # your code and the client

# A generated name contains a hash of the file, so a changed file starts a rolling update of its service.
configMapGenerator:
  - {name: gateway, files: [config/gateway.yaml]}
  - {name: kv, files: [config/kv.yaml]}
  - {name: realtime, files: [config/realtime.yaml]}
  - {name: tasks, files: [config/tasks.yaml]}

labels:
  - {pairs: {app.kubernetes.io/part-of: fastcore}, includeSelectors: true}

patches:
  - {path: hardening.yaml, target: {kind: Deployment|StatefulSet}}
