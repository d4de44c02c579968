# Metrics of the masters and their locks. The pages show lock names without a password, so keep the Service inside the cluster.
apiVersion: v1
kind: Service
metadata:
  name: quorlock-exporter
  labels: {app: quorlock-exporter}
spec:
  # With a cluster IP, every pod of the namespace would get variables that begin with QUORLOCK_.
  clusterIP: None
  selector: {app: quorlock-exporter}
  ports:
    - {name: metrics, port: 9654}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorlock-exporter
spec:
  selector:
    matchLabels: {app: quorlock-exporter}
  template:
    metadata:
      labels: {app: quorlock-exporter}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9654"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: exporter
          image: quorlock
          # On an IPv6 cluster, listen on "[::]:9654".
          command: [quorlock, exporter, --listen, "0.0.0.0:9654"]
          ports:
            - {name: metrics, containerPort: 9654}
          # Not /healthz, which fails without a quorum. That is when the metrics matter most.
          readinessProbe:
            httpGet: {path: /metrics, port: 9654}
            timeoutSeconds: 10
          envFrom:
            - configMapRef: {name: quorlock-client}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: quorlock}
