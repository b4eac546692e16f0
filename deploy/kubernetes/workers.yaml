# Two workers of the app shop, for the brokers of brokers.yaml.
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  clusterIP: None
  selector: {app: shop}
  ports:
    - {name: http, port: 6066}
---
apiVersion: v1
kind: Service
metadata:
  name: shop-metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true # Prometheus also scrapes a worker that restores its tables.
  selector: {app: shop}
  ports:
    - {name: http, port: 6066}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
---
apiVersion: apps/v1
kind: StatefulSet # A worker that keeps its disk need not restore its tables.
metadata:
  name: shop
spec:
  serviceName: shop
  replicas: 2
  podManagementPolicy: Parallel
  # A rolling update would run old and new code side by side, and an old worker refuses new commands
  # and drops new fields. So pods are replaced only when you delete them. To deploy, scale to zero
  # first, unless all classes and steps stay as they are: see docs/operating/kubernetes.md.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 90 # On SIGTERM a worker commits and leaves its group.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: worker
          image: shop:local # FROM flowlog:local, with COPY shop.py /app/
          args: [worker, /app/shop.py, --state-dir, /var/lib/flowlog/state, --http, "0.0.0.0:6066"]
          env:
            - {name: FLOWLOG_CONFIG, value: /etc/flowlog/flowlog.toml}
            - {name: FLOWLOG_CLIENT__SASL_USERNAME, value: shop}
            - {name: FLOWLOG_CLIENT__SASL_PASSWORD_FILE, value: /etc/flowlog/secrets/shop.password}
            - {name: FLOWLOG_STATE_MEMORY, value: 512MB}
          ports:
            - {name: http, containerPort: 6066}
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe: # Patient, because the port is closed while a worker joins its group again.
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 10
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/flowlog}
            - {name: config, mountPath: /etc/flowlog/flowlog.toml, subPath: flowlog.toml}
            - {name: secrets, mountPath: /etc/flowlog/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: flowlog}
        - name: secrets
          secret:
            secretName: shop
            defaultMode: 288 # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
