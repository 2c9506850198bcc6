package ferrytest_test

import (
	"testing"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/ferrytest"
)

func ExampleStart() {
	var t *testing.T // the parameter of your test

	conn := ferrytest.Start(t).Conn
	if err := conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Publish(t.Context(), "orders", client.Message{Body: []byte("two chairs")}); err != nil {
		t.Fatal(err)
	}
	if q, err := conn.Queue(t.Context(), "orders"); err != nil || q.Ready != 1 {
		t.Errorf("%d messages are ready, want 1 (error: %v)", q.Ready, err)
	}
}
