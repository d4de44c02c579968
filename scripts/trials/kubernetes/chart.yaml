# Stands for a user's chart of a cluster or a Sentinel group. hooks.py fills in the words in capitals, mostly from the page.
apiVersion: v1
kind: ConfigMap
metadata:
  name: client
data:
  QUORLOCK_NODES: NODES_URL
  QUORLOCK_PASSWORD_FILE: /secret/password
---
apiVersion: v1
kind: Service
metadata:
  name: redis
spec:
  clusterIP: None
  PUBLISH
  selector: {app: redis}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: redis
spec:
  replicas: REPLICAS
  serviceName: redis
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: redis}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  template:
    metadata:
      labels: {app: redis}
    spec:
      GRACE_PERIOD
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      volumes:
        - {name: hooks, configMap: {name: quorlock-hooks}}
        - {name: chart, configMap: {name: chart}}
      containers:
        - &server
          name: redis
          image: redis:7.4-alpine
          command: [sh, /chart/start.sh, KIND]
          LIFECYCLE
          readinessProbe:
            exec:
              command: [sh, -c, "redis-cli INFO replication | grep -Eq 'master_link_status:up|state=online'"]
            periodSeconds: 5
            timeoutSeconds: 5
          env:
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: quorlock, key: password}}}
            - {name: SENTINEL_AUTH, value: ""}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
          resources:
            requests: {cpu: 20m}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: hooks, mountPath: /hooks}
            - {name: chart, mountPath: /chart}
        SIDECAR
