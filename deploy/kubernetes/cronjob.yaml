# An example of a job under a lock. Replace `args` with your command, and the image with one that has it beside the tool.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly-report
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext: {runAsNonRoot: true}
          containers:
            - name: job
              image: quorlock
              # Kubernetes may start two pods for one job. The job's name ends with the scheduled time.
              command: [quorlock, run, --once-for, $(JOB), --wait, forever, nightly-report, "--"]
              args: [echo, the report is written]
              envFrom:
                - configMapRef: {name: quorlock-client}
              env:
                - name: JOB
                  valueFrom:
                    fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/job-name']"}
              volumeMounts:
                - {name: secret, mountPath: /secret, readOnly: true}
          volumes:
            - name: secret
              secret: {secretName: quorlock}
