# Five independent masters. They need the Secret `quorlock`, with the key `password`: see docs/reference/kubernetes.md.
# For clients in other namespaces, add the namespace to each host in the ConfigMap, and to the probe's NODE.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorlock-client
data:
  QUORLOCK_NODES: >-
    redis://quorlock-0.quorlock:6379,
    redis://quorlock-1.quorlock:6379,
    redis://quorlock-2.quorlock:6379,
    redis://quorlock-3.quorlock:6379,
    redis://quorlock-4.quorlock:6379
  QUORLOCK_PASSWORD_FILE: /secret/password
---
apiVersion: v1
kind: Service
metadata:
  name: quorlock
spec:
  clusterIP: None
  # A master in its restart guard is not ready. Its own probe must still find it, and so must holders that renew.
  publishNotReadyAddresses: true
  selector: {app: quorlock}
  ports:
    - {name: redis, port: 6379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorlock
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: quorlock}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorlock
spec:
  # Never scale this: the number of masters is part of every client's list.
  replicas: 5
  serviceName: quorlock
  # New masters wait out their restart guards together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: quorlock}
  template:
    metadata:
      labels: {app: quorlock}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: quorlock}
      containers:
        - name: redis
          image: redis:7.4-alpine
          # A Secret that was made from a file often ends with a line break. Clients drop it, so the server must drop it, too.
          command:
            - sh
            - -c
            - |
              for word; do shift; set -- "$@" "$(printf %s "$word" | sed 's/\r$//')"; done
              exec "$0" "$@"
            - redis-server
          args: [
            --port, "6379",
            --dir, /data,
            --requirepass, $(PASSWORD),
            --appendonly, "yes",
            --appendfsync, always,
            --save, "",
            --maxmemory, 128mb,
            --maxmemory-policy, noeviction,
            ]
          env:
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: quorlock, key: password}
          ports:
            - {name: redis, containerPort: 6379}
          resources:
            requests: {cpu: 100m, memory: 320Mi}
            limits: {memory: 320Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: data, mountPath: /data}
        # Only hosts the probe, because the server's image lacks the tool.
        - name: probe
          image: quorlock
          command: [sh, -c, "trap 'kill $!; exit 0' TERM; sleep infinity & wait"]
          # Ready once this master grants locks, whatever the others do. The probe is a client, so it also starts the restart guard.
          # The pod's events show what a failed probe prints: this master's line, or else the tool's error.
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  status=$(quorlock status --quiet 2>&1)
                  echo "$status" | grep -Fx "$NODE: up" && exit
                  echo "$status" | grep -F "$NODE: " || echo "$status"
                  exit 1
            periodSeconds: 5
            timeoutSeconds: 15
          envFrom:
            - configMapRef: {name: quorlock-client}
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NODE
              value: $(POD).quorlock:6379
          resources:
            requests: {cpu: 10m, memory: 32Mi}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: quorlock}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
