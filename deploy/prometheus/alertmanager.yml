# Routes the alerts of alerts.yml, so that each broken job gets one ticket. Replace the two webhooks by your receivers.
# Check the file with `amtool check-config alertmanager.yml`.
route:
  receiver: tickets
  group_by: [alertname, job, namespace]
  repeat_interval: 24h
  routes:
    - matchers: [severity = page]
      receiver: pages
      repeat_interval: 4h
    # Both alerts of a job are in one group, so they share a ticket, whichever fires first.
    - matchers: ['alertname =~ "QuorlockJobFailed|QuorlockJobOverdue"']
      group_by: [job, namespace, resource]
      # If a job fails and becomes overdue at once, QuorlockJobFailed fires ten minutes after the other alert.
      group_wait: 12m

# The failure is the reason why the job is overdue.
inhibit_rules:
  - source_matchers: [alertname = QuorlockJobFailed]
    target_matchers: [alertname = QuorlockJobOverdue]
    equal: [job, namespace, resource]

receivers:
  - name: pages
    webhook_configs:
      - url: http://127.0.0.1:5001/pages
  - name: tickets
    webhook_configs:
      - url: http://127.0.0.1:5001/tickets
