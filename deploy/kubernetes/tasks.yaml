apiVersion: apps/v1
kind: Deployment
metadata: {name: tasks}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector: {matchLabels: {app.kubernetes.io/name: tasks}}
  template:
    metadata: {labels: {app.kubernetes.io/name: tasks}}
    spec:
      terminationGracePeriodSeconds: 30  # preStop, timeouts.drain (10 s) and a margin
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app.kubernetes.io/name: tasks}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: tasks
          image: fastcore
          args: [tasks, -c, /etc/fastcore/tasks.yaml]
          env:
            - {name: CONTROL_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: CONTROL_TOKEN}}}
            - {name: METRICS_TOKEN, valueFrom: {secretKeyRef: {name: fastcore, key: METRICS_TOKEN}}}
            - {name: TASKS_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: TASKS_PASSWORD}}}
            - {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: POSTGRES_PASSWORD}}}
          ports:
            - {name: faktory, containerPort: 7419}
            - {name: control, containerPort: 7420}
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
      volumes:
        - {name: config, configMap: {name: tasks}}
---
apiVersion: v1
kind: Service
metadata: {name: tasks}
spec:
  selector: {app.kubernetes.io/name: tasks}
  ports:
    - {name: faktory, port: 7419, targetPort: faktory}
---
# The gateway's console uses this Service. It stays with one pod, because each pod has its own charts.
apiVersion: v1
kind: Service
metadata: {name: tasks-control}
spec:
  sessionAffinity: ClientIP
  selector: {app.kubernetes.io/name: tasks}
  ports:
    - {name: control, port: 7420, targetPort: control}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: tasks}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: tasks}}
