apiVersion: apps/v1
kind: Deployment
metadata: {name: gateway}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector: {matchLabels: {app.kubernetes.io/name: gateway}}
  template:
    metadata: {labels: {app.kubernetes.io/name: gateway}}
    spec:
      terminationGracePeriodSeconds: 50  # preStop, timeouts.drain (30 s) and a margin
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: gateway}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: gateway
          image: fastcore
          args: [gateway, -c, /etc/fastcore/gateway.yaml]
          env:
            - {name: CONTROL_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: CONTROL_TOKEN}}}
            - {name: METRICS_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: METRICS_TOKEN}}}
            - {name: KV_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: KV_PASSWORD}}}
            - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: POSTGRES_PASSWORD}}}
          ports:
            - {name: http, containerPort: 8080}
            - {name: control, containerPort: 8081}
          startupProbe: {httpGet: {path: /livez, port: control}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 150}
          livenessProbe: {httpGet: {path: /livez, port: control}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: control}, periodSeconds: 5, timeoutSeconds: 3}
          # New connections keep arriving until every Kubernetes node has removed the pod from the Service.
          lifecycle: {preStop: {sleep: {seconds: 10}}}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/fastcore, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - {name: config, configMap: {name: gateway}}
        # The workers share a copy of the consumers and revocations here. What it uses counts towards the memory limit.
        - {name: shm, emptyDir: {medium: Memory, sizeLimit: 256Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: gateway}
spec:
  selector: {app.kubernetes.io/name: gateway}
  ports:
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: gateway}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: gateway}}
