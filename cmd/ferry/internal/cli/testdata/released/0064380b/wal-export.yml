vhosts:
  - name: safe
  - name: store
    default-queue-type: quorum

policies:
  - name: keep
    vhost: store
    pattern: ^jobs
    apply-to: queues
    definition:
      dead-letter-exchange: failures
  - name: protect
    vhost: safe
    operator: true
    pattern: .*
    definition:
      breaker: true
      failure-limit: 10
      retry: exponential
  - name: rest
    vhost: store
    pattern: ^events
    apply-to: exchanges
    definition:
      alternate-exchange: failures
  - name: short
    vhost: store
    operator: true
    pattern: ^jobs
    apply-to: queues
    definition:
      max-length: 2

