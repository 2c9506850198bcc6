package server_test

import (
	"testing"

	amqp10 "github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestAnonymousOfAMQP10CanBeSwitchedOff(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--amqp-anonymous=false")
	_, err := n.TryDial10(amqp10.ConnOptions{})
	require.ErrorContains(t, err, "no supported auth mechanism")
	_, err = n.TryDial10(amqp10.ConnOptions{SASLType: amqp10.SASLTypePlain("guest", "guest")})
	require.NoError(t, err)
}
