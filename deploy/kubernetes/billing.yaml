# Runs examples/service.rs on the masters of masters.yaml: see docs/reference/kubernetes.md. It needs an image of your own, so
# kustomization.yaml leaves it out.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 2
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
    spec:
      terminationGracePeriodSeconds: 35 # More than the pause of 5 s and the service's shutdown of up to 25 s.
      securityContext: {runAsNonRoot: true, runAsUser: 65534, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: billing
          image: example/billing
          command: [/opt/service, "0.0.0.0:3000"] # On an IPv6 cluster, listen on "[::]:3000".
          # All replicas fail this probe together in an outage of Redis. Keep it only if all routes need locks.
          readinessProbe:
            httpGet: {path: /ready, port: 3000}
          # Without this pause, a rollout refuses requests. A `sleep` hook needs Kubernetes 1.30 or later.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          envFrom:
            - configMapRef: {name: quorlock-client}
          resources:
            requests: {cpu: 100m}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts:
            - {name: secret, mountPath: /secret}
            - {name: tmp, mountPath: /tmp} # For the example's stand-in for payments, which knows only its own pod's invoices.
      volumes:
        - {name: secret, secret: {secretName: quorlock}}
        - {name: tmp, emptyDir: {}}
