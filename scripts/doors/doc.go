// Package doors tests the HTTP, SQS, SNS and AMQP doors with real processes and unchanged clients: the programs
// in examples/workers, boto3, pika, Proton, Celery and aws-sdk-go-v2. `make test-clients` installs them and runs it.
// `make test-oslo` does the same for oslo.messaging, and `make test-frameworks` for the table in
// frameworks_test.go. Their tests have the build tag long.
//
// It also tests single sign-on, with the provider of zitadel/oidc and Chromium.
//
// It is a module of its own, so that the product requires neither that provider nor the SDK of AWS.
package doors
