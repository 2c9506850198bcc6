queues: [{name: payment}, {name: loyalty}, {name: audit}]
exchanges:
  - {name: broken, labels: {sqs.topic: "true"}}
  - {name: copied, labels: {sqs.topic: "true"}}
  - {name: wide, labels: {sqs.topic: "true"}}
bindings:
  - {source: broken, destination: payment, key: 41d84532-1623-2b23-0d34-2b361f435b22, arguments: {FilterPolicy: '{"type":"created"}'}}
  - {source: copied, destination: loyalty, key: 79c677a0-e97a-5036-e84c-6d59be291ab7, arguments: {FilterPolicy: '{"type":["shipped"]}'}}
  - {source: wide, destination: audit, key: 5ab7ebaf-558a-e424-5be0-a61f3d7bc4f0, arguments: {FilterPolicy: '{"a":[2e9]}'}}
