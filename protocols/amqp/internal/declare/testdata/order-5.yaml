policies:
  - name: p
    pattern: ""
    definition:
      retry: fixed
      retry-base: 200ms

queues:
  - name: a
    failure-limit: unlimited
    retry: fixed
    retry-base: 200ms
    starvation-guard: off
    exclusive: true
    max-priority: 0
    drop-dead-letters: true
    labels:
      amqp.declaration: '{"durable":true,"auto_delete":false,"x-single-active-consumer":true,"policy_settings":{"retry":"fixed","retry-base":"200ms"},"policy":"p"}'
  - name: b
    failure-limit: unlimited
    retry: fixed
    retry-base: 200ms
    starvation-guard: off
    exclusive: true
    max-priority: 0
    drop-dead-letters: true
    labels:
      amqp.declaration: '{"durable":true,"auto_delete":false,"x-single-active-consumer":true,"policy_settings":{"retry":"fixed","retry-base":"200ms"},"policy":"p"}'
