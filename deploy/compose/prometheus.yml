global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: kagami
    static_configs: [{targets: ["kagami:9644"]}]
