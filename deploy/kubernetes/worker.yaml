apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:  # `replicas` is absent, because every `kubectl apply` would otherwise override the autoscaler.
  selector: {matchLabels: {app.kubernetes.io/name: worker}}
  template:
    metadata: {labels: {app.kubernetes.io/name: worker}}
    spec:
      terminationGracePeriodSeconds: 75  # --grace and a margin
      shareProcessNamespace: true  # The pod's pause process then reaps the orphans that jobs leave behind.
      containers:
        - name: worker
          image: application
          command: [fastcore-client]
          # Replace orders:jobs with the import path of your App.
          args: [worker, "orders:jobs", --queue, default, --concurrency, "4", --grace, 60s, --health, "0.0.0.0:7430"]
          env:
            - {name: TASKS_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: TASKS_PASSWORD}}}
            - {name: KV_PASSWORD, valueFrom: {secretKeyRef: {name: fastcore, key: KV_PASSWORD}}}
            - {name: REALTIME_API_KEY, valueFrom: {secretKeyRef: {name: fastcore, key: REALTIME_API_KEY}}}
            - {name: FASTCORE_TASKS_URL, value: "tcp://:$(TASKS_PASSWORD)@tasks:7419"}
            # The remaining variables are for your tasks.
            - {name: FASTCORE_KV_URL, value: "redis://:$(KV_PASSWORD)@kv:6380"}
            - {name: FASTCORE_REALTIME_URL, value: "http://realtime:8000"}
            - {name: FASTCORE_REALTIME_API_KEY, value: $(REALTIME_API_KEY)}
          ports:
            - {name: health, containerPort: 7430}
          startupProbe: {httpGet: {path: /livez, port: health}, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /livez, port: health}, timeoutSeconds: 5, failureThreshold: 6}
          # A worker receives no traffic. This probe stops a rolling update if the new code cannot be imported.
          readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 5, timeoutSeconds: 3}
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 1Gi}
          volumeMounts: []
      volumes: []
---
# The metric comes from the rule in monitoring/adapter-values.yaml.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: worker}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: worker}
  minReplicas: 2
  maxReplicas: 20
  metrics:
    - type: External
      external:
        metric:
          name: fastcore_tasks_queue_depth
          selector: {matchLabels: {queue: default}}
        # Ready and running jobs per pod. A value below --concurrency keeps some processes free for new jobs.
        target: {type: AverageValue, averageValue: "3"}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: worker}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {app.kubernetes.io/name: worker}}
