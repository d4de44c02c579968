# The clients of load.py. Nothing restarts them, so a client that has failed stays visible.
apiVersion: v1
kind: Pod
metadata:
  name: load
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  enableServiceLinks: false
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  containers:
    # Each attempt is a new process, which must find and connect to the nodes.
    - &client
      name: taker
      command:
        - sh
        - -c
        - |
          quorlock run --quiet --wait 2m "first-$(date +%N)" -- echo ready
          while :; do
            quorlock run --quiet --no-wait "job-$(date +%s%N)" -- date '+granted %s.%N'
            sleep 0.25
          done
      image: IMAGE
      envFrom:
        - configMapRef: {name: CLIENT}
      resources:
        requests: {cpu: 40m}
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts:
        - {name: secret, mountPath: /secret}
    - <<: *client
      name: renewed
      command: [quorlock, run, --wait, 2m, renewed, --, sh, -c, "echo ready; exec sleep infinity"]
    - <<: *client
      name: detached
      command:
        - sh
        - -c
        - |
          handle=$(quorlock acquire --wait 2m detached) || exit
          echo ready
          while sleep 3; do quorlock extend --quiet "$handle" >/dev/null && date '+extended %s.%N'; done
  volumes:
    - {name: secret, secret: {secretName: quorlock}}
