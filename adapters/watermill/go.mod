module github.com/ferrymq/ferrymq/adapters/watermill

go 1.27.0

require (
	github.com/ThreeDotsLabs/watermill v1.5.3
	github.com/ferrymq/ferrymq v0.0.0-20270108134641-c39d8892c6c1
	github.com/stretchr/testify v1.12.1
)

require (
	github.com/cenkalti/backoff/v7 v7.1.5 // indirect
	github.com/google/uuid v1.6.0 // indirect
	github.com/lithammer/shortuuid/v3 v3.0.7 // indirect
	github.com/oklog/ulid v1.3.1 // indirect
	github.com/pkg/errors v0.9.1 // indirect
	github.com/vmihailenco/msgpack/v5 v5.4.1 // indirect
	github.com/vmihailenco/tagparser/v2 v2.0.0 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	golang.org/x/time v0.16.0 // indirect
)

replace github.com/ferrymq/ferrymq => ../..
