# An example of a service that runs in one pod at a time. Replace the image, the command and the service's
# health check. The image needs the tool, `sh` and `curl`, and its stop signal must be TERM.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 2
  selector:
    matchLabels: {app: scheduler}
  template:
    metadata:
      labels: {app: scheduler}
    spec:
      # Make this longer than the service takes to end. Otherwise the next pod waits for the TTL.
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: scheduler
          image: example/scheduler
          # On an IPv6 cluster, listen on "[::]:9655".
          command: [quorlock, lead, --listen, "0.0.0.0:9655", --ttl, 15s, scheduler, --, /opt/scheduler]
          # A pod is ready while it reaches a quorum of nodes, whether it leads or stands by. So a rollout
          # stops at a pod that cannot reach the nodes.
          # To send traffic only to the leader, probe /leader instead, and set `strategy: {type: Recreate}`.
          # The waiting pod then never becomes ready, and `kubectl rollout status` does not succeed.
          readinessProbe:
            httpGet: {path: /healthz, port: 9655}
          # Asks the service only while this pod leads. Replace the second URL with your service's health check.
          livenessProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  curl --version >/dev/null || exit # Without curl, the probe would always pass.
                  if curl -fs --noproxy '*' --max-time 2 http://localhost:9655/leader; then
                    curl -fsS --noproxy '*' --max-time 2 http://localhost:8080/health
                  fi
            timeoutSeconds: 10
            periodSeconds: 10
            # The service has 30 s to start. If it needs longer, raise this number. `initialDelaySeconds`
            # does not help, because it counts from the container's start, and not from the election.
            failureThreshold: 4
            terminationGracePeriodSeconds: 10 # A hung service may ignore TERM.
          envFrom:
            - configMapRef: {name: quorlock-client}
          resources:
            requests: {cpu: 100m}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret, mountPath: /secret}
      volumes:
        - {name: secret, secret: {secretName: quorlock}}
