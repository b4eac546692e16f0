# Three brokers with TLS, logins and ACLs, for Kubernetes 1.32 or later.
# docs/operating/deploy.md shows how to make the ConfigMap and the Secret.
apiVersion: v1
kind: Service
metadata:
  name: flowlog
spec:
  clusterIP: None
  publishNotReadyAddresses: true # The nodes must find each other before any is ready.
  selector: {app: flowlog}
  ports:
    - {name: clients, port: 9092}
    - {name: nodes, port: 9192}
    - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flowlog
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: flowlog}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flowlog
spec:
  serviceName: flowlog
  replicas: 3
  ordinals: {start: 1}
  podManagementPolicy: Parallel # The first start needs all three.
  selector:
    matchLabels: {app: flowlog}
  template:
    metadata:
      labels: {app: flowlog}
    spec:
      terminationGracePeriodSeconds: 90 # On SIGTERM a broker hands over its partitions and flushes.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # Otherwise the data looks like a copy at every mount.
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: flowlog}
      containers:
        - name: broker
          image: flowlog:local # Push the image of deploy/Dockerfile to your registry, and name it here.
          args:
            - broker
            - --profile=node$(NODE_ID)
            - --data-dir=/var/lib/flowlog/data
            - --http=0.0.0.0:8080
            - --console=off # It would need a login of its own.
          env:
            - {name: FLOWLOG_CONFIG, value: /etc/flowlog/flowlog.toml}
            - name: NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
          ports:
            - {name: clients, containerPort: 9092}
            - {name: nodes, containerPort: 9192}
            - {name: http, containerPort: 8080}
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe: # A rolling restart waits here until the replicas have caught up.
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
            - {name: data, mountPath: /var/lib/flowlog}
            - {name: config, mountPath: /etc/flowlog/flowlog.toml, subPath: flowlog.toml}
            - {name: secrets, mountPath: /etc/flowlog/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: flowlog}
        - name: secrets
          secret:
            secretName: flowlog
            defaultMode: 288 # 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: node1.pem, path: node1.pem}
              - {key: node2.pem, path: node2.pem}
              - {key: node3.pem, path: node3.pem}
              - {key: initial-users, path: initial-users}
              - {key: http.token, path: http.token}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
