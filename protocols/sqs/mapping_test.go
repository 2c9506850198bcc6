package sqs

import (
	"math"
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestSequenceNumbersExceed64Bits(t *testing.T) {
	assert.Equal(t, "8589934595", sequenceNumber(client.MessageID{Group: 7, Index: 2, Position: 3}))
	assert.Equal(t, "79228162514264337593543950335", sequenceNumber(client.MessageID{Index: math.MaxUint64, Position: math.MaxUint32}))
}

func TestErrorsOfTheBrokerGetTheCodesThatSDKsRepeat(t *testing.T) {
	for code, want := range map[api.Code]wire.Code{
		api.CodeBusy: wire.RequestThrottled, api.CodeLimit: wire.RequestThrottled, api.CodeNoLeader: wire.ServiceUnavailable,
		api.CodeUnknownOutcome: wire.InternalFailure, api.CodeDenied: wire.AccessDenied, api.CodeNotFound: wire.QueueDoesNotExist,
		api.CodeUnsupported: wire.UnsupportedOperation, api.CodeTooLarge: wire.InvalidParameterValue,
	} {
		assert.Equal(t, want, errorOf(&client.Error{Code: code}).Code, code)
	}
}

func TestABatchFailsAsAWholeOnlyIfAllEntriesFailAlike(t *testing.T) {
	busy, unknown, large := &client.Error{Code: api.CodeBusy}, &client.Error{Code: api.CodeUnknownOutcome}, &client.Error{Code: api.CodeTooLarge}
	assert.Equal(t, wire.RequestThrottled, errorOf(commonError([]error{busy, large, busy}, []int{0, 2})).Code)
	for _, errs := range [][]error{{busy, nil}, {busy, unknown}, {large, large}} {
		assert.NoError(t, commonError(errs, []int{0, 1}))
	}
	assert.NoError(t, commonError([]error{large}, nil))
}

func everyName(string) bool { return true }

// FuzzMessageAttribute checks that an attribute is refused, or comes back unchanged from its headers.
func FuzzMessageAttribute(f *testing.F) {
	f.Add("a.b", "Number.a&b=c;%", []byte("-1.5e3"))
	f.Add("raw", "Binary.gif", []byte{0, 0xff})
	f.Add(typesHeader, "String", []byte("x"))
	f.Fuzz(func(t *testing.T, name, dataType string, value []byte) {
		sent := messageAttribute{name, attributeValue{DataType: dataType, StringValue: new(string(value))}}
		if baseType(dataType) == typeBinary {
			sent.Value = attributeValue{DataType: dataType, BinaryValue: value}
		}
		if h := (client.Header{}); addAttributes(h, []messageAttribute{sent}) == nil {
			require.Equal(t, []messageAttribute{sent}, attributesOf(h, everyName))
		}
	})
}

// FuzzHeaders checks that XML can carry the attributes of any headers, so that their checksum is right.
func FuzzHeaders(f *testing.F) {
	f.Add("a", "not base64", "a=Binary")
	f.Add("\x00", "\x01", "%00=Number.%01")
	f.Fuzz(func(t *testing.T, name, value, types string) {
		for _, a := range attributesOf(client.Header{name: {value}, typesHeader: {types}}, everyName) {
			require.True(t, isText(a.Name))
			require.NotEmpty(t, baseType(a.Value.DataType))
			require.Equal(t, baseType(a.Value.DataType) == typeBinary, a.Value.StringValue == nil)
			require.True(t, a.Value.StringValue == nil || isText(*a.Value.StringValue))
		}
	})
}

// FuzzQueueAttribute checks that a value is refused, or can be read and set again without a change.
func FuzzQueueAttribute(f *testing.F) {
	f.Add(attrRedrive, `{"deadLetterTargetArn":"arn:aws:sqs:r:1:dead.fifo","maxReceiveCount":"3"}`)
	f.Add(attrAllow, `{"redrivePermission":"byQueue","sourceQueueArns":["arn:aws:sqs:r:1:q"]}`)
	f.Add("Policy", `{"Statement":{"Effect":"Allow"}}`)
	f.Add(attrVisibility, "+0")
	f.Add(attrByContent, "True")
	f.Fuzz(func(t *testing.T, name, value string) {
		q, err := newQueue("q.fifo").with([]pair{{name, value}})
		if err != nil {
			require.Equal(t, http.StatusBadRequest, errorOf(err).Code.Status)
			return
		}
		again, err := newQueue("q.fifo").with(q.attributes([]string{name}, defaultRegion))
		require.NoError(t, err)
		require.Equal(t, q, again)
	})
}

// FuzzRequest checks that no request can crash the checks of the messages that it sends.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(`{"Entries":[{"Id":"a","MessageBody":"x","MessageGroupId":"g","MessageDeduplicationId":"1",` +
		`"MessageSystemAttributes":{"AWSTraceHeader":{"DataType":"String","StringValue":"x"}}}]}`))
	f.Add([]byte("Entries.1.Id=a&Entries.1.MessageBody=x&Entries.1.MessageAttribute.1.Name=n&Entries.1.MessageAttribute.1.Value.DataType=Binary"))
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, h := range []http.Header{{}, {wire.TargetHeader: {""}}} {
			var in sendBatchInput
			if wire.FormOf(h).Decode(body, &in) != nil || checkEntries(in.Entries) != nil {
				continue
			}
			for _, e := range in.Entries {
				for _, q := range []*queue{newQueue("q"), newQueue("q.fifo")} {
					if m, err := e.message(q); err == nil {
						require.True(t, wire.IsText(m.Body))
						require.Equal(t, md5OfAttributes(e.Attributes), md5OfAttributes(attributesOf(m.Header, everyName)))
					}
				}
			}
		}
	})
}
