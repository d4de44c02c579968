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
    # Without `resource`, two broken jobs would share a ticket.
    - matchers: [alertname = QuorlockJobBroken]
      group_by: [job, namespace, resource]

receivers:
  - name: pages
    webhook_configs:
      - url: http://127.0.0.1:5001/pages
  - name: tickets
    webhook_configs:
      - url: http://127.0.0.1:5001/tickets
