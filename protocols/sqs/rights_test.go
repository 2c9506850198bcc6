package sqs_test

import (
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/sqs"
	"github.com/ferrymq/ferrymq/transport/access"
)

// What an action needs on its queue, in the words of the manual.
const (
	anyRight    = "any right"
	moveRights  = "`manage`, `consume` and `look`" // see TestAMoveTaskHasTheRightsOfItsCaller
	nothing     = "nothing"
	unsupported = "not supported"
)

// rights has a row for every action, with the parameters beside the queue. The test fills in each ReceiptHandle.
var rights = map[string]struct {
	needs string
	in    object
}{
	"SendMessage":                  {"publish", object{"MessageBody": "x"}},
	"SendMessageBatch":             {"publish", object{"Entries": []object{{"Id": "a", "MessageBody": "x"}}}},
	"ReceiveMessage":               {"consume", nil},
	"DeleteMessage":                {"consume", object{"ReceiptHandle": ""}},
	"DeleteMessageBatch":           {"consume", object{"Entries": []object{{"Id": "a", "ReceiptHandle": ""}}}},
	"ChangeMessageVisibility":      {"consume", object{"ReceiptHandle": "", "VisibilityTimeout": 0}},
	"ChangeMessageVisibilityBatch": {"consume", object{"Entries": []object{{"Id": "a", "ReceiptHandle": "", "VisibilityTimeout": 0}}}},
	"CreateQueue":                  {"manage", object{"QueueName": ""}},
	"SetQueueAttributes":           {"manage", object{"Attributes": attributes("VisibilityTimeout", "5", "DelaySeconds", "5")}},
	"DeleteQueue":                  {"manage", nil},
	"PurgeQueue":                   {"manage", nil},
	"TagQueue":                     {"manage", object{"Tags": attributes("new", "x")}},
	"UntagQueue":                   {"manage", object{"TagKeys": []string{"old"}}},
	"GetQueueUrl":                  {anyRight, object{"QueueName": ""}},
	"GetQueueAttributes":           {anyRight, object{"AttributeNames": all}},
	"ListQueueTags":                {anyRight, nil},
	"ListDeadLetterSourceQueues":   {anyRight, nil},
	"ListQueues":                   {nothing, object{"QueueNamePrefix": ""}},
	"GetCallerIdentity":            {nothing, nil},
	"AddPermission":                {unsupported, nil},
	"RemovePermission":             {unsupported, nil},
	startMove:                      {moveRights, object{"SourceArn": ""}},
	cancelMove:                     {"manage", object{"TaskHandle": ""}},
	listMoves:                      {anyRight, object{"SourceArn": ""}},
}

func TestEveryActionHasARowOfRightsHereAndInTheManual(t *testing.T) {
	require.Equal(t, sqs.Actions(), slices.Sorted(maps.Keys(rights)))
	page, err := os.ReadFile("../../docs/reference/sqs-api.md")
	require.NoError(t, err)
	for action, row := range rights {
		assert.Regexp(t, regexp.MustCompile("(?m)^\\| [^|]*`"+action+"`[^|]* \\| `?"+row.needs+"`? \\|$"), string(page), action)
	}
}

// parameters returns those of a row for a queue and a handle.
func parameters(row object, queue, handle string) object {
	in := object{}
	for name, value := range row {
		switch name {
		case "QueueName", "QueueNamePrefix":
			return object{name: queue}
		case "SourceArn":
			return from(queue)
		case "ReceiptHandle":
			value = handle
		case "Entries":
			entry := parameters(value.([]object)[0], queue, handle)
			delete(entry, "QueueUrl")
			value = []object{entry}
		}
		in[name] = value
	}
	in["QueueUrl"] = queue
	return in
}

// as returns a caller with the keys of a new user.
func as(t *testing.T, node *doortest.Node, u access.User) *caller {
	ca, err := os.ReadFile(node.Config.TLSCA)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "user.cred")
	require.NoError(t, os.WriteFile(file, append([]byte("token: "+node.AddUser(&u)+"\n"), ca...), 0o600))
	conn, err := client.Dial(t.Context(), "ferrys://"+node.Config.Listen, client.WithCredentials(file))
	require.NoError(t, err)
	defer conn.Close()
	keys, err := conn.Internal().AWSKeys(t.Context())
	require.NoError(t, err)
	return &caller{T: t, node: node, keyID: keys.AccessKeyID, secret: keys.SecretAccessKey.Reveal()}
}

func TestEachActionNeedsExactlyItsRight(t *testing.T) {
	t.Parallel()
	node, every, elsewhere := doortest.StartSecure(t), []string{">"}, []string{"elsewhere"}
	admin := as(t, node, access.User{Name: "root", Admin: true})
	users := map[string]*caller{}
	for _, u := range []access.User{
		{Name: "publish", Publish: every}, {Name: "consume", Consume: every}, {Name: "manage", Manage: every}, {Name: "look", Look: every},
		{Name: "stranger", Publish: elsewhere, Consume: elsewhere, Manage: elsewhere, Look: elsewhere},
	} {
		users[u.Name] = as(t, node, u)
	}
	for action, row := range rights {
		q := admin.queue("VisibilityTimeout", "600")
		admin.ok("TagQueue", on(q, "Tags", attributes("old", "x")))
		admin.send(q, "taken")
		admin.send(q, "waiting") // the queue is in the cache now
		in := parameters(row.in, q, admin.one(q).ReceiptHandle)
		if action == cancelMove { // the task waits for the messages in flight
			admin.one(q)
			in = object{"TaskHandle": admin.ok(startMove, slowly(q, admin.queue("RedrivePolicy", redrive(q, 1)))).TaskHandle}
		}
		state := func() []any { return []any{admin.attributes(q), admin.ok("ListQueueTags", on(q)).Tags} }
		before := state()
		for name, user := range users {
			switch {
			case row.needs == unsupported:
				user.refused("UnsupportedOperation", action, action, in)
			case action == "GetCallerIdentity":
				sts := *user
				sts.service = "sts"
				a := sts.do(http.MethodPost, "/", http.Header{}, []byte("Action=GetCallerIdentity&Version=2011-06-15"))
				assert.Equal(t, "arn:aws:iam::123456789012:user/"+name, a.Arn, a.Message)
			case row.needs == nothing:
				assert.Equal(t, name == "stranger", len(user.ok(action, in).QueueURLs) == 0, name)
			case row.needs == anyRight && name != "stranger":
				user.ok(action, in)
			case row.needs != name:
				a := user.call(action, in)
				assert.Equal(t, []any{http.StatusForbidden, "AccessDenied"}, []any{a.Status, a.Code}, "%s by %s: %s", action, name, a.Message)
			}
		}
		require.Equal(t, before, state(), "a denied %s changes nothing", action)
		if user := users[row.needs]; user != nil {
			assert.Empty(t, user.ok(action, in).Failed, action)
		}
	}
	users["manage"].queue("FifoQueue", "true")
	users["stranger"].refused("AccessDenied", "", "SendMessage", on("missing", "MessageBody", "x"))
}

func TestARedrivePolicyNeedsTheRightsOfAMove(t *testing.T) {
	t.Parallel()
	node, every := doortest.StartSecure(t), []string{">"}
	manager := as(t, node, access.User{Name: "manager", Manage: every})
	mover := as(t, node, access.User{Name: "mover", Manage: every, Consume: every, Publish: every})
	q, dead := manager.queue(), manager.queue()
	policy := attributes("RedrivePolicy", redrive(dead, 3))
	manager.refused("AccessDenied", "", "CreateQueue", object{"QueueName": newName(), "Attributes": policy})
	manager.refused("AccessDenied", "", "SetQueueAttributes", on(q, "Attributes", policy))
	assert.Equal(t, client.FailureLimitUnlimited, manager.settings(q).FailureLimit)

	mover.ok("SetQueueAttributes", on(q, "Attributes", policy))
	narrow := as(t, node, access.User{Name: "narrow", Manage: []string{q}})
	assert.NotContains(t, narrow.attributes(q)["RedrivePolicy"], dead)
	narrow.ok("SetQueueAttributes", on(q, "Attributes", attributes("VisibilityTimeout", "5")))
	assert.Subset(t, mover.attributes(q), policy)
}

func TestTheCacheOutlivesNoRight(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	q := as(t, node, access.User{Name: "root", Admin: true}).queue("MaximumMessageSize", "1234")
	user := as(t, node, access.User{Name: "shop", Publish: []string{q}, Consume: []string{q}})
	user.send(q, "fills the cache")
	_, err := node.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		u := &d.Users[slices.IndexFunc(d.Users, func(u access.User) bool { return u.Name == "shop" })]
		u.Publish, u.Consume = nil, nil
		return nil
	})
	require.NoError(t, err)
	user.refused("AccessDenied", "", "SendMessage", on(q, "MessageBody", strings.Repeat("a", 2000)))
	user.refused("AccessDenied", "", "ReceiveMessage", on(q))
	user.refused("AccessDenied", "", "SendMessage", on(q, "MessageBody", "x"))
}

func TestOnlyARightSignatureLogsIn(t *testing.T) {
	t.Parallel()
	node := doortest.StartSecure(t)
	user := as(t, node, access.User{Name: "shop", Manage: []string{">"}})
	for _, user.query = range []bool{false, true} {
		user.queue()
	}
	with := func(change func(*caller)) *caller {
		c := *user
		change(&c)
		return &c
	}
	dummy, unsigned := with(func(c *caller) { c.keyID = "dummy" }), with(func(c *caller) { c.keyID = "" })
	dummy.refused("InvalidClientTokenId", "", "ListQueues", object{})
	unsigned.refused("InvalidClientTokenId", "", "ListQueues", object{})

	node.SetUser(access.User{Name: access.AnonymousUser, Look: []string{">"}})
	assert.Len(t, dummy.ok("ListQueues", object{}).QueueURLs, 2)
	assert.Len(t, unsigned.ok("ListQueues", object{}).QueueURLs, 2)
	dummy.refused("AccessDenied", "", "CreateQueue", object{"QueueName": "q"})
	with(func(c *caller) { c.secret += "0" }).refused("SignatureDoesNotMatch", "secret", "ListQueues", object{})
	with(func(c *caller) { c.skew = -16 * time.Minute }).refused("RequestExpired", "clock", "ListQueues", object{})

	node.AddUser(&access.User{Name: "shop", Manage: []string{">"}}) // replaces the token
	assert.Equal(t, http.StatusForbidden, user.call("ListQueues", object{}).Status)
}
