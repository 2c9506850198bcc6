package doors

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"testing"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// letter is what every door can carry.
type letter struct {
	ID     client.MessageID
	Body   []byte
	Header map[string]string
}

// A door publishes and consumes letters in one way.
type door interface {
	publish(t *testing.T, queue string, l letter) client.MessageID
	consume(t *testing.T, queue string) letter
}

func parseID(t *testing.T, text string) client.MessageID {
	id, err := client.ParseMessageID(text)
	require.NoError(t, err)
	return id
}

func firstValues(h client.Header) map[string]string {
	values := map[string]string{}
	for name := range h {
		values[name] = h.Get(name)
	}
	return values
}

type goDoor struct{ conn *client.Conn }

func (d goDoor) publish(t *testing.T, queue string, l letter) client.MessageID {
	m := client.Message{Body: l.Body, Header: client.Header{}}
	for name, value := range l.Header {
		m.Header.Set(name, value)
	}
	receipt, err := d.conn.Publish(t.Context(), queue, m)
	require.NoError(t, err)
	return receipt.ID
}

func (d goDoor) consume(t *testing.T, queue string) letter {
	r, err := d.conn.NewReceiver(t.Context(), queue)
	require.NoError(t, err)
	defer r.Close(t.Context())
	all, err := r.Receive(t.Context(), 1)
	require.NoError(t, err)
	require.NoError(t, all[0].Ack(t.Context()))
	return letter{all[0].ID, all[0].Body, firstValues(all[0].Header)}
}

type httpDoor struct{ base string }

func (d httpDoor) post(t *testing.T, path string, body []byte, into any) {
	answer, err := (&http.Client{Timeout: patience}).Post(d.base+"/v1/"+path, "application/octet-stream", bytes.NewReader(body))
	require.NoError(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	require.NoError(t, err)
	require.Less(t, answer.StatusCode, 300, "%s: %s", path, text)
	if into != nil {
		require.NoError(t, json.Unmarshal(text, into))
	}
}

func (d httpDoor) publish(t *testing.T, queue string, l letter) client.MessageID {
	query := url.Values{}
	for name, value := range l.Header {
		query.Add("header", name+"="+value)
	}
	var receipt struct{ ID string }
	d.post(t, "queues/"+queue+"/messages?"+query.Encode(), l.Body, &receipt)
	return parseID(t, receipt.ID)
}

func (d httpDoor) consume(t *testing.T, queue string) letter {
	var taken struct {
		Messages []struct {
			ID, Handle, Body string
			Binary           []byte `json:"body_base64"`
			Header           client.Header
		}
	}
	d.post(t, "queues/"+queue+"/take", nil, &taken)
	require.Len(t, taken.Messages, 1)
	m := taken.Messages[0]
	d.post(t, "leases/"+m.Handle+"/ack", nil, nil)
	return letter{parseID(t, m.ID), append(m.Binary, m.Body...), firstValues(m.Header)}
}

// encodingAttribute marks a body that SQS can carry only as base64.
const encodingAttribute = "ferry-encoding"

type sqsDoor struct{ sdk *sqs.Client }

func (d sqsDoor) url(t *testing.T, queue string) *string {
	found, err := d.sdk.GetQueueUrl(t.Context(), &sqs.GetQueueUrlInput{QueueName: &queue})
	require.NoError(t, err)
	return found.QueueUrl
}

func (d sqsDoor) send(t *testing.T, queue, body string, attributes map[string]types.MessageAttributeValue) client.MessageID {
	sent, err := d.sdk.SendMessage(t.Context(), &sqs.SendMessageInput{QueueUrl: d.url(t, queue), MessageBody: &body, MessageAttributes: attributes})
	require.NoError(t, err)
	return parseID(t, *sent.MessageId)
}

func (d sqsDoor) receive(t *testing.T, queue string) types.Message {
	got, err := d.sdk.ReceiveMessage(t.Context(), &sqs.ReceiveMessageInput{QueueUrl: d.url(t, queue), MessageAttributeNames: []string{"All"}})
	require.NoError(t, err)
	require.Len(t, got.Messages, 1)
	_, err = d.sdk.DeleteMessage(t.Context(), &sqs.DeleteMessageInput{QueueUrl: d.url(t, queue), ReceiptHandle: got.Messages[0].ReceiptHandle})
	require.NoError(t, err)
	return got.Messages[0]
}

func (d sqsDoor) publish(t *testing.T, queue string, l letter) client.MessageID {
	attributes := map[string]types.MessageAttributeValue{}
	for name, value := range l.Header {
		attributes[name] = types.MessageAttributeValue{DataType: aws.String("String"), StringValue: &value}
	}
	return d.send(t, queue, string(l.Body), attributes)
}

func (d sqsDoor) consume(t *testing.T, queue string) letter {
	m := d.receive(t, queue)
	l := letter{parseID(t, *m.MessageId), []byte(*m.Body), map[string]string{}}
	for name, attribute := range m.MessageAttributes {
		l.Header[name] = aws.ToString(attribute.StringValue)
	}
	if l.Header[encodingAttribute] == "base64" {
		var err error
		l.Body, err = base64.StdEncoding.DecodeString(*m.Body)
		require.NoError(t, err)
		delete(l.Header, encodingAttribute)
	}
	return l
}

func TestMessagesCrossDoors(t *testing.T) {
	t.Parallel()
	s := startDev(t)
	sdk := sqsDoor{newSDK(t, s.api[1], "", devKeys)}
	doors := map[string]door{"go": goDoor{s.admin}, "http": httpDoor{s.api[2]}, "sqs": sdk}
	everyByte := make([]byte, 256)
	for i := range everyByte {
		everyByte[i] = byte(i)
	}
	header := map[string]string{"shop": "7", "Trace-Id": `a=b&c <d> "ä" +%20`}
	for from, producer := range doors {
		for to, consumer := range doors {
			t.Run(from+" to "+to, func(t *testing.T) {
				queue := from + "-" + to
				createQueue(t, sdk.sdk, queue, nil)
				for _, body := range [][]byte{[]byte("two chairs & <a> \"table\"\r\n\tä 🪑"), everyByte} {
					if from == "sqs" && !utf8.Valid(body) { // its bodies are text, and bytes travel in attributes
						continue
					}
					sent := letter{Body: body, Header: header}
					sent.ID = producer.publish(t, queue, sent)
					assert.Equal(t, sent, consumer.consume(t, queue))
				}
				s.awaitMessages(t, queue, 0)
			})
		}
	}

	t.Run("a binary attribute passes through the other doors", func(t *testing.T) {
		createQueue(t, sdk.sdk, "typed", nil)
		attributes := map[string]types.MessageAttributeValue{
			"image": {DataType: aws.String("Binary"), BinaryValue: everyByte},
			"count": {DataType: aws.String("Number"), StringValue: aws.String("2")},
		}
		sdk.send(t, "typed", "x", attributes)
		for _, d := range []door{doors["http"], doors["go"]} {
			l := d.consume(t, "typed")
			assert.Subset(t, l.Header, map[string]string{"image": base64.StdEncoding.EncodeToString(everyByte), "count": "2"})
			d.publish(t, "typed", l)
		}
		assert.Equal(t, attributes, sdk.receive(t, "typed").MessageAttributes)
	})
}
