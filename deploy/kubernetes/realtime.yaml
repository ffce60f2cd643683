apiVersion: apps/v1
kind: Deployment
metadata: {name: realtime}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector: {matchLabels: {app.kubernetes.io/name: realtime}}
  template:
    metadata: {labels: {app.kubernetes.io/name: realtime}}
    spec:
      terminationGracePeriodSeconds: 50  # preStop, timeouts.drain (30 s) and a margin
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: realtime}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: realtime
          image: fastcore
          args: [realtime, -c, /etc/fastcore/realtime.yaml]
          env:
            - {name: CONTROL_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: CONTROL_TOKEN}}}
            - {name: METRICS_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: METRICS_TOKEN}}}
            - {name: KV_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: KV_PASSWORD}}}
            - {name: REALTIME_API_KEY, valueFrom: {secretKeyRef: {name: fastcore, key: REALTIME_API_KEY}}}
            - {name: REALTIME_TOKEN_SECRET, valueFrom: {secretKeyRef: {name: fastcore, key: REALTIME_TOKEN_SECRET}}}
            - {name: TASKS_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: TASKS_PASSWORD}}}
          ports:
            - {name: http, containerPort: 8000}
            - {name: control, containerPort: 8001}
          startupProbe: {httpGet: {path: /livez, port: control}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 150}
          livenessProbe: {httpGet: {path: /livez, port: control}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: control}, periodSeconds: 5, timeoutSeconds: 3}
          # New connections keep arriving until every Kubernetes node has removed the pod from the Service.
          lifecycle: {preStop: {sleep: {seconds: 10}}}
          resources:
            requests: {cpu: 500m, memory: 768Mi}
            limits: {memory: 768Mi}
          volumeMounts:
            - {name: config, mountPath: /etc/fastcore, readOnly: true}
      volumes:
        - {name: config, configMap: {name: realtime}}
---
apiVersion: v1
kind: Service
metadata: {name: realtime}
spec:
  selector: {app.kubernetes.io/name: realtime}
  ports:
    - {name: http, port: 8000, targetPort: http}
---
# The gateway's console uses this Service. It stays with one pod, because each pod has its own charts.
apiVersion: v1
kind: Service
metadata: {name: realtime-control}
spec:
  sessionAffinity: ClientIP
  selector: {app.kubernetes.io/name: realtime}
  ports:
    - {name: control, port: 8001, targetPort: control}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: realtime}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: realtime}}
