package wire

import (
	"encoding/json"
	"encoding/xml"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	inJSON  = FormOf(http.Header{TargetHeader: {"AmazonSQS.Try"}})
	inQuery = FormOf(http.Header{})
)

type value struct {
	Raw   Binary
	Empty []string
}

type attribute struct {
	Name  string
	Value value
}

type content struct {
	Body       Text
	Attributes []attribute `query:"Attribute" is:"map" max:"2"`
}

type entry struct {
	ID string `json:"Id"`
	content
}

type tag struct{ Key, Value string }

// sample has a field of each kind.
type sample struct {
	URL     string `json:"Url"`
	Count   *int
	Names   []string `query:"Name" max:"3"`
	Tags    []tag    `json:"tags" query:"Tag" is:"map" max:"2"`
	Entries []entry  `query:"Entry" is:"batch" max:"2"`
}

var fullSample = sample{
	URL: "a b&ä", Count: new(0), Names: []string{"x", "y"}, Tags: []tag{{"k", ""}},
	Entries: []entry{{"1", content{Text("<\"\\\r\n🚢"), []attribute{{"a", value{Raw: Binary{0, 0xff}}}}}}, {ID: "2"}},
}

const (
	fullJSON = ` { "Url" : "a b&\u00e4", "Count":0, "Names":["x", "y"], "tags":{"k":""}, "Entries":[
		{"Id":"1","Body":"<\"\\\r\n\ud83d\udea2","Attributes":{"a":{"Raw":"AP8=","Empty":[]}}}, {"Id":"2","Body":null}] }`
	fullQuery = "Entry.2.Id=2&Action=Try&Version=2012-11-05&Url=a+b%26%C3%A4&Count=0&Name.2=y&Name.1=x&Tag.Key=k&Tag.Value=&&" +
		"Entry.1.Id=1&Entry.1.Body=%3C%22%5C%0D%0A%F0%9F%9A%A2&Entry.1.Attribute.1.Name=a&Entry.1.Attribute.1.Value.Raw=AP8%3D&" +
		"Entry.1.Attribute.1.Value.Empty=&Entry.2.Attributes="
)

func TestBothFormsGiveTheSameParameters(t *testing.T) {
	for body, form := range map[string]Form{fullJSON: inJSON, fullQuery: inQuery} {
		var got sample
		require.NoError(t, form.Decode([]byte(body), &got))
		assert.Equal(t, fullSample, got)
		action, err := form.Action(http.Header{TargetHeader: {"AmazonSQS.Try"}}, []byte(body))
		require.NoError(t, err)
		assert.Equal(t, "Try", action)
	}
}

var badRequests = []struct {
	json, query string
	code        Code
	names       string
}{
	{`{"url":"x"}`, "url=x", InvalidParameterValue, `"url" is unknown`},
	{`{"Entries":[{"Id":"1","Colour":1}]}`, "Entry.1.Colour=1", InvalidParameterValue, "Colour"},
	{`{"Url":{"a":1}}`, "Url.a=1", InvalidParameterValue, "Url"},
	{`{"Entries":["x"]}`, "Entry.1=x", InvalidParameterValue, "Entr"},
	{`{"Url":"a","Url":"b"}`, "Url=a&Url=b", InvalidParameterValue, "Url is given twice"},
	{`{"Names":["a"],"Names":["b"]}`, "Name=a&Name.1=b", InvalidParameterValue, "Names is given twice"},
	{`{"tags":{"a":"1","a":"2"}}`, "Tag.1.Key=a&Tag.2.Key=a", InvalidParameterValue, `"a" twice`},
	{`{"Count":1.5}`, "Count=x", InvalidParameterValue, "Count must be a whole number"},
	{`{"Count":4294967296}`, "Count=4294967296", InvalidParameterValue, "Count must be a whole number"},
	{`{"Names":["a","b","c","d"]}`, "Name.4=d", InvalidParameterValue, "more than 3"},
	{`{"Entries":[{},{},{}]}`, "Entry.99999999999999999999999.Id=1", TooManyEntriesInBatchRequest, "more than 2"},
	{`{"Names":[null,"b"]}`, "Name.2=b", MissingParameter, "entry 1 of Names"},
	{`{"Names":true}`, "Name.0=a", InvalidParameterValue, "Name"},
	{`{"Entries":[{"Attributes":{"a":{"Raw":"!"}}}]}`, "Entry.1.Attribute.1.Value.Raw=!", InvalidParameterValue, "base64"},
	{`{"Entries":[{"Attributes":{"a":{"Empty":["x"]}}}]}`, "Entry.1.Attribute.1.Value.Empty.1=x", UnsupportedOperation, "Empty"},
	{`{"Url":"x"`, "", SerializationException, "JSON"},
	{`{"Url":"x"} {}`, "", SerializationException, "behind its end"},
	{`{"Url":"\ud83d\u0041"}`, "", SerializationException, "surrogate"},
	{"{\"Url\":\"\xff\"}", "", SerializationException, "UTF-8"},
	{`{[1]:2}`, "", SerializationException, "JSON"},
	{`7`, "", InvalidParameterValue, "the request"},
	{"", "Url=%4", MalformedQueryString, "Url"},
	{"", "Version=2009-02-01", InvalidParameterValue, "Version"},
}

func TestABadRequestIsRefusedByName(t *testing.T) {
	for _, c := range badRequests {
		for body, form := range map[string]Form{c.json: inJSON, c.query: inQuery} {
			if body == "" {
				continue
			}
			var e *Error
			require.ErrorAs(t, form.Decode([]byte(body), &sample{}), &e, body)
			assert.Equal(t, c.code, e.Code, body)
			assert.Contains(t, e.Message, c.names, body)
		}
	}
}

func TestARequestNamesOneAction(t *testing.T) {
	for _, body := range []string{"", "Url=x", "Action=", "Action=A&Action=B"} {
		_, err := inQuery.Action(nil, []byte(body))
		assert.ErrorContains(t, err, "Action", body)
	}
	for _, targets := range [][]string{{"DynamoDB.Scan"}, {"AmazonSQS.A", "AmazonSQS.B"}} {
		_, err := inJSON.Action(http.Header{TargetHeader: targets}, nil)
		assert.ErrorContains(t, err, TargetHeader)
	}
}

func TestCountsAndNestingAreRefusedBeforeTheyUseMemory(t *testing.T) {
	const n = 1 << 20
	for text, form := range map[string]Form{
		`{"Entries":[` + strings.Repeat(`{},`, n) + `{}]}`:                  inJSON,
		`{"Names":` + strings.Repeat(`[`, n) + strings.Repeat(`]`, n) + `}`: inJSON,
		"Entry.2000000000.Id=x":                            inQuery,
		"Entry" + strings.Repeat(".1", n) + "=x":           inQuery,
		strings.Repeat("Entry.1.Attribute.1.Name=a&", n/4): inQuery,
	} {
		body := []byte(text)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := form.Decode(body, &sample{})
		runtime.ReadMemStats(&after)
		require.Error(t, err, text[:20])
		assert.Less(t, len(err.Error()), 200)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(n/2), text[:20])
	}
}

func TestOnlyCharactersOfXMLAreText(t *testing.T) {
	assert.True(t, IsText([]byte("\t\r\n ~\x7f\u0085\ud7ff\ue000\ufffd\U0010ffff")))
	assert.False(t, IsText([]byte("\xed\xa0\xbd")))
	for _, escaped := range []string{`\u0000`, `\b`, `\u001f`, `\ufffe`, `\uffff`} {
		var got sample
		require.NoError(t, inJSON.Decode([]byte(`{"Url":"`+escaped+`"}`), &got))
		assert.False(t, IsText([]byte(got.URL)), escaped)
	}
}

func TestAnswersHaveTheLayoutOfTheirForm(t *testing.T) {
	w := httptest.NewRecorder()
	require.NoError(t, inJSON.Answer(w, "Try", &fullSample))
	assert.Equal(t, `{"Url":"a b&ä","Count":0,"Names":["x","y"],"tags":{"k":""},"Entries":[`+
		`{"Id":"1","Body":"<\"\\\r\n🚢","Attributes":{"a":{"Raw":"AP8="}}},{"Id":"2","Body":""}]}`, w.Body.String())
	assert.Equal(t, strconv.Itoa(w.Body.Len()), w.Header().Get("Content-Length"))

	w = httptest.NewRecorder()
	require.NoError(t, inQuery.Answer(w, "Try", &fullSample))
	assert.Equal(t, xmlHead+"<TryResponse"+queryForm{}.xmlSpace()+"><TryResult><Url>a b&amp;ä</Url><Count>0</Count><Name>x</Name><Name>y</Name>"+
		"<Tag><Key>k</Key><Value></Value></Tag><Entry><Id>1</Id><Body>&lt;\"\\&#xD;\n🚢</Body>"+
		"<Attribute><Name>a</Name><Value><Raw>AP8=</Raw></Value></Attribute></Entry><Entry><Id>2</Id><Body></Body></Entry></TryResult>"+
		"<ResponseMetadata><RequestId>"+w.Header().Get("X-Amzn-RequestId")+"</RequestId></ResponseMetadata></TryResponse>", w.Body.String())
}

func TestErrorsHaveTheLayoutOfTheirForm(t *testing.T) {
	w := httptest.NewRecorder()
	inJSON.Refuse(w, &Error{QueueDoesNotExist, `no "<q>"`})
	assert.Equal(t, http.StatusBadRequest, w.Code)
	assert.Equal(t, "AWS.SimpleQueueService.NonExistentQueue;Sender", w.Header().Get("x-amzn-query-error"))
	assert.JSONEq(t, `{"__type":"com.amazonaws.sqs#QueueDoesNotExist","message":"no \"<q>\""}`, w.Body.String())

	w = httptest.NewRecorder()
	inQuery.Refuse(w, &Error{ServiceUnavailable, "</Message>\x00"})
	assert.Equal(t, http.StatusServiceUnavailable, w.Code)
	assert.Contains(t, w.Body.String(), "<Error><Type>Receiver</Type><Code>ServiceUnavailable</Code><Message>&lt;/Message&gt;\ufffd</Message></Error>")
}

type brokenWriter struct{ http.ResponseWriter }

var errBroken = errors.New("the caller has left")

func (brokenWriter) Write([]byte) (int, error) { return 0, errBroken }

func TestALargeAnswerIsStreamedAndReportsAFailedWrite(t *testing.T) {
	large := &content{Body: Text(strings.Repeat(`"`, 3*outputBytes))}
	w := httptest.NewRecorder()
	require.NoError(t, inJSON.Answer(w, "Try", large))
	assert.Empty(t, w.Header().Get("Content-Length"))
	assert.Equal(t, len(`{"Body":""}`)+6*outputBytes, w.Body.Len())
	assert.ErrorIs(t, inJSON.Answer(brokenWriter{httptest.NewRecorder()}, "Try", large), errBroken)
}

// fuzzDecode checks that a request is refused with an Error, or stays within its limits.
func fuzzDecode(t *testing.T, form Form, body []byte) (got sample, ok bool) {
	_, _ = form.Action(http.Header{}, body)
	if err := form.Decode(body, &got); err != nil {
		require.IsType(t, &Error{}, err)
		return got, false
	}
	require.True(t, len(got.Names) <= 3 && len(got.Tags) <= 2 && len(got.Entries) <= 2)
	return got, true
}

func FuzzJSON(f *testing.F) {
	f.Add([]byte(fullJSON))
	for _, c := range badRequests {
		f.Add([]byte(c.json))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		got, ok := fuzzDecode(t, inJSON, body)
		if !ok || got.URL == "" {
			return
		}
		var want struct{ URL string }
		require.NoError(t, json.Unmarshal(body, &want))
		require.Equal(t, want.URL, got.URL)
	})
}

func FuzzQuery(f *testing.F) {
	f.Add([]byte(fullQuery))
	for _, c := range badRequests {
		f.Add([]byte(c.query))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		got, ok := fuzzDecode(t, inQuery, body)
		if want, err := url.ParseQuery(string(body)); ok && err == nil && !want.Has("Url.") {
			require.Equal(t, strings.Join(want["Url"], ""), got.URL)
		}
	})
}

// FuzzAnswer checks that any bytes give a valid answer, and that a text arrives unchanged.
func FuzzAnswer(f *testing.F) {
	f.Add([]byte("]]> <a b=\"c\">&amp;\t\r\n\\ 字"))
	f.Add([]byte("\x00\xff\uffff"))
	f.Fuzz(func(t *testing.T, body []byte) {
		for form, unmarshal := range map[Form]func([]byte, any) error{inJSON: json.Unmarshal, inQuery: xml.Unmarshal} {
			w := httptest.NewRecorder()
			require.NoError(t, form.Answer(w, "Try", &content{Body: body}))
			var got struct {
				Body string `xml:"TryResult>Body"`
			}
			require.NoError(t, unmarshal(w.Body.Bytes(), &got))
			require.Equal(t, IsText(body), got.Body == string(body))
		}
	})
}
