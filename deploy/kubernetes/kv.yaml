apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kv}
spec:
  replicas: 3  # It must match `peers` in config/kv.yaml.
  ordinals: {start: 1}  # A pod's index is its node number, and node numbers start at 1.
  serviceName: kv-nodes
  # No node is ready without a quorum, so the default policy would wait forever for the first pod. Updates still replace
  # one pod at a time.
  podManagementPolicy: Parallel
  selector: {matchLabels: {app.kubernetes.io/name: kv}}
  template:
    metadata: {labels: {app.kubernetes.io/name: kv}}
    spec:
      terminationGracePeriodSeconds: 40  # preStop, timeouts.drain (20 s) and a margin
      affinity:
        podAntiAffinity:  # Two replicas on one machine would lose the quorum together.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app.kubernetes.io/name: kv}}
      containers:
        - name: kv
          image: fastcore
          args: [kv]
          env:
            # Commands such as `fastcore kv status` also find the file through this variable.
            - {name: FASTCORE_KV_CONFIG, value: /etc/fastcore/kv.yaml}
            - name: FASTCORE_KV_NODE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CONTROL_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: CONTROL_TOKEN}}}
            - {name: METRICS_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: METRICS_TOKEN}}}
            - {name: KV_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: KV_PASSWORD}}}
            - {name: KV_PEER_SECRET, valueFrom: {secretKeyRef: {name: fastcore, key: KV_PEER_SECRET}}}
          ports:
            - {name: redis, containerPort: 6380}
            - {name: control, containerPort: 6381}
            - {name: raft, containerPort: 6382}
            - {name: gossip, containerPort: 6382, protocol: UDP}
          # The control plane responds only after the node has loaded its data. This allows 15 minutes.
          startupProbe: {httpGet: {path: /livez, port: control}, periodSeconds: 5, timeoutSeconds: 3, failureThreshold: 180}
          # A restart would only repeat a slow write, and the other nodes replace a leader that hangs.
          livenessProbe: {httpGet: {path: /livez, port: control}, timeoutSeconds: 5, failureThreshold: 360}
          readinessProbe:
            httpGet: {path: /readyz, port: control}
            periodSeconds: 5
            timeoutSeconds: 3
            # The next pod must not stop before both peers know this pod's new address, which the cluster's DNS may cache
            # for 30 s. Unlike minReadySeconds, this delay also holds back evictions.
            initialDelaySeconds: 45
          # New connections keep arriving until every Kubernetes node has removed the pod from the Service.
          lifecycle: {preStop: {sleep: {seconds: 10}}}
          resources:
            requests: {cpu: "1", memory: 2560Mi}
            limits: {memory: 2560Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/fastcore, readOnly: true}
            - {name: data, mountPath: /var/lib/fastcore}
      volumes:
        - {name: config, configMap: {name: kv}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
# This Service gives each pod a DNS name, such as kv-1.kv-nodes.
apiVersion: v1
kind: Service
metadata: {name: kv-nodes}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # The nodes must find each other before any of them can become ready.
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: redis, port: 6380, targetPort: redis}
    - {name: control, port: 6381, targetPort: control}
    - {name: raft, port: 6382, targetPort: raft}
    - {name: gossip, port: 6382, targetPort: gossip, protocol: UDP}
---
# Applications connect to this Service with a plain redis:// URL. Every node accepts writes.
apiVersion: v1
kind: Service
metadata: {name: kv}
spec:
  selector: {app.kubernetes.io/name: kv}
  ports:
    - {name: redis, port: 6380, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: kv}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: kv}}
