# An example of a job under a lock. Replace `args` with your command, and the image with one that has it beside the tool.
# Give each job its own lock name. If the command has a pipe, put it into a script with `set -o pipefail`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly-report
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Kubernetes retries a failed job this often. `--max-hold` limits each attempt, so a job that always hangs takes over seven hours.
      backoffLimit: 6
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
          containers:
            - name: job
              image: quorlock
              # Kubernetes may start two pods for one Job. They share the Job's UID, while a later Job of the same name has another.
              # Use `--once-per day` instead if several clusters share the job, or if `quorlock jobs` should list it.
              # A job that hangs would block all later runs. Set `--max-hold` to a few times the job's longest normal run.
              command: [quorlock, run, --once-for, $(JOB), --max-hold, 1h, --wait, forever, nightly-report, "--"]
              args: [echo, the report is written]
              envFrom:
                - configMapRef: {name: quorlock-client}
              env:
                - name: JOB
                  valueFrom:
                    fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}
              # Without a CPU request, a busy pod on the same host can keep the holder from renewing its lease.
              resources:
                requests: {cpu: 100m, memory: 64Mi}
              securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
              volumeMounts:
                - {name: secret, mountPath: /secret, readOnly: true}
                - {name: tmp, mountPath: /tmp}
          volumes:
            - name: secret
              secret: {secretName: quorlock}
            - name: tmp
              emptyDir: {}
