//go:build record

package fsm

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/pages"
	"github.com/ferrymq/ferrymq/fsm/recorded"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

// TestRecordLogs writes the logs of the newest machine version when it is released.
// testdata/released/README.md has the steps.
func TestRecordLogs(t *testing.T) {
	var scripts []recorded.Log
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scripts", err)
	}
	for _, file := range files {
		scripts = append(scripts, recordScript(t, file, false), recordScript(t, file, true))
	}
	directory := fmt.Sprint("testdata/released/version", command.VersionCurrent)
	for name, logs := range map[string][]recorded.Log{
		"scripts": scripts, "traffic": recordTraffic(t), "limits": recordTests(t, testsOfLimits, false),
		"users": recordTests(t, testsOfUsers, false), "upgrades": recordTests(t, testsOfUpgrades, true),
		"histories": readLogs(t, filepath.Join(directory, "histories.gob.gz")), "breakers": recordOutages(t),
	} {
		for k := range logs {
			if name == "users" || name == "histories" {
				logs[k].SnapshotAt = len(logs[k].Entries)/2 + 1
			}
			setOutcomes(t, &logs[k])
		}
		if t.Failed() {
			t.FailNow()
		}
		if err := recorded.Write(filepath.Join(directory, name+".gob.gz"), logs); err != nil {
			t.Fatal(err)
		}
	}
}

// recordEntry returns a function that adds an entry to a log. It is called before the entry is
// applied.
func recordEntry(l *recorded.Log) func(*state, []byte) {
	bounds := newState(l.Group).Bounds()
	return func(s *state, entry []byte) {
		e := recorded.Entry{Index: s.Index() + 1, Entry: bytes.Clone(entry)}
		if n := len(l.Entries); n > 0 && e.Index <= l.Entries[n-1].Index {
			return // the test applies the same entry to a copy of the state
		}
		if b := s.Bounds(); b != bounds {
			bounds = b
			e.Bounds = fmt.Sprintf("room=%d tenants=%d groups=%d lines=%d fanout=%d held=%d move=%d due=%d reclaim=%d words=%d suspects=%d",
				b.Evictions, b.Tenants, b.Groups, b.Subqueues, b.FanOut, b.Held, b.Move, b.Due, b.Collect, b.Words, b.Suspects)
			e.Bounds += fmt.Sprintf(" takes=%d labels=%d exchanges=%d bindings=%d exchange-bytes=%d unbinds=%d schedules=%d schedule-bytes=%d scheduled=%d history=%d",
				b.Takes, b.Labels, b.Exchanges, b.Bindings, b.ExchangeBytes, b.Unbinds, b.Schedules, b.ScheduleBytes, b.Scheduled, b.History)
		}
		l.Entries = append(l.Entries, e)
	}
}

// digestBytes is the length of the recorded digests and hashes.
const digestBytes = 4

// setOutcomes applies a log and records the outcome of each entry, and the snapshot that SnapshotAt
// asks for.
func setOutcomes(t *testing.T, l *recorded.Log) {
	s := newState(l.Group)
	for i := range l.Entries {
		e := &l.Entries[i]
		if e.Bounds != "" {
			s.SetBounds(withBounds(t, s.Bounds(), strings.Fields(e.Bounds)))
		}
		a, err := s.Apply(e.Index, bytes.Clone(e.Entry))
		if err != nil {
			t.Fatalf("%s, entry %d: %v", l.Name, i+1, err)
		}
		setOutcome(e, s, &a)
		hash := s.Hash()
		e.Digest, e.Hash = e.Digest[:digestBytes], hash[:digestBytes]
		if i+1 == l.SnapshotAt {
			var b bytes.Buffer
			if _, err := s.Snapshot().WriteTo(&b); err != nil {
				t.Fatal(err)
			}
			l.Snapshot = b.Bytes()
		}
	}
	if err := s.Check(); err != nil {
		t.Fatalf("%s: %v", l.Name, err)
	}
}

// changing matches the input of a block that makes an entry.
var changing = regexp.MustCompile(`(?m)^(at |[a-z-]+ s\d)`)

// recordScript runs a script at the newest version. A raised one begins at version 1 and is raised
// in the middle.
func recordScript(t *testing.T, file string, raised bool) recorded.Log {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	l := recorded.Log{Name: filepath.Base(file), Group: 7}
	r := newScript(t)
	r.sent = recordEntry(&l)
	raise := fmt.Sprint("version ", command.VersionCurrent)
	if raised {
		l.Name += " raised"
	} else {
		r.block(raise)
		r.shifted = 1
	}
	blocks := strings.Split(string(text), "\n\n")
	for i, block := range blocks {
		input, _, _ := strings.Cut(block, "----")
		if raised && i >= len(blocks)/2 && changing.MatchString(input) {
			input += "\n" + raise
			raised = false
		}
		r.block(input)
	}
	return l
}

type namedTest struct {
	name string
	test func(*testing.T)
}

// testsOfLimits reach limits which no test can lower.
var testsOfLimits = []namedTest{
	{"contrived bindings", TestContrivedBindingsAreRefusedByNameAlsoBehindOtherPublishes},
	{"copies in a commit", TestACommitCountsEachCopyOfARoutedMessage},
	{"detached consumers", TestDetachedConsumersAreCounted},
	{"end of grace", TestAttachStopsTheEndOfGrace},
	{"history", TestHistoryIsCut},
	{"labels", TestLabelsHaveLimits},
	{"large in memory", TestMemoryShardRefusesLargeMessages},
	{"long queue", changeLongQueue},
	{"looks", TestLooksInVainAreBounded},
	{"missed", TestMissedAsPlanned},
	{"of a queue", reachConsumersOfQueue},
	{"of a session", reachLimitsOfSession},
	{"refusals", refuseEverything},
	{"refused by several", TestRefusedBySeveral},
	{"sessions", TestDetachedSessionsMakeRoom},
	{"subscriptions", TestSubscribeSaysWhatIsDifferent},
	{"unfinished changes", TestTooManyUnfinishedChangesOfPoliciesDisplaceTheOldest},
	{"unused queue", TestQueueWithDetachedConsumersIsUnused},
	{"words", TestFilterWordsAreBounded},
}

// testsOfUsers have the commands that neither scripts nor histories have.
var testsOfUsers = []namedTest{
	{"revisions", TestUsersChangeOnlyFromTheRevisionThatWasRead},
	{"attach", TestSessionNeedsAnAttachOfItsUserByCurrentRules},
	{"adoption", TestSubscribingAgainAdoptsASubscription},
	{"changes of rights", TestSessionsAndSubscriptionsFollowRandomChangesOfRights},
	{"required subscription", TestRequiredSubscriptionStopsWithoutManageOnItsTopic},
	{"tokens", TestTokenCannotGetAnotherHash},
	{"certificates", TestCertificatesOfARemovedNameAreRefusedUntilAllowed},
	{"copies of users", TestShardEndsSessionsByItsCopyOfTheUsers},
	{"layouts", TestOnlyMainChangesTheLayoutFromTheRevisionThatWasRead},
	{"unreadable", TestUnreadableMessagesWait},
	{"owners of bindings", TestBindingsAndAlternatesStopWhileTheirOwnerLacksARight},
	{"stopped bindings", TestStoppedBindingsAndAlternatesPassNothing},
	{"owners of schedules", TestAScheduleStopsWhileItsOwnerLacksARight},
	{"owners of targets", TestDeadLetterTargetPassesToTheUserWhoNamesItAgain},
	{"letters", TestLetterIsForwardedOnlyOnceAndAsItWasRead},
	{"rights for takes", TestTakenLeaseIsSettledOnlyWithTheRightConsume},
	{"lost takes", TestTakesReturnInPiecesWhenTheirUserLosesConsume},
	{"feeds", TestAllFeedsAreAdoptedAndNamedAlike},
	{"drops of stopped feeds", TestMessagesForStoppedBindingsAndSubscriptionsAreCounted},
	{"drops of letters", TestDroppedDeadLettersKeepTheReasonOfTheirDeath},
	{"policies without users", TestPoliciesGiveAClusterNoUsers},
	{"passwords and vhosts", TestOlderClientErasesOnlyThePasswordsOfRemovedUsers},
	{"removed password", TestRemovedPasswordIsARevocation},
	{"author of a policy", removeAuthorOfPolicy},
	{"protection", protectQueues},
	{"prefixes", usePrefixPermissions},
	{"consistent hashing", hashKeys},
	{"kept routes", TestOnlyTheRoutesThatWorkOutlastTheirOwner},
	{"kept dead-letter exchanges", TestAKeptDeadLetterExchangeReachesNoFurtherQueue},
	{"kept routes of shards", TestAShardKeepsRoutesUnlessItHasMissedAnotherRevocation},
	{"kept letters", keepLetters},
	{"leaked queues", TestLeakedQueuesStopOnlyTheirUserAndVhost},
	{"leaked vhosts", TestLeakedVhostsStopOnlyTheirUser},
	{"small shares", TestSmallSharesGoOnAboveTheLimit},
	{"room of another leader", TestCreationIsRepeatedWithTheRoomOfAnotherLeader},
	{"tenant limit", TestTenantLimitCountsAllLeasesOfATenant},
	{"tenant limit and a suspect", TestTenantLimitKeepsRoomForASuspect},
	{"unfinished policies", leavePoliciesUnfinished},
	{"awaited consumers", leaveConsumersAwaited},
	{"long outage", probeThroughLongOutage},
	{"short histories", shortenHistories},
	{"slow queues", leaveQueuesSlowed},
	{"shared turns", TestFurtherTenantsShareOneTurn},
	{"deletion in a shared turn", TestOperatorsFindTheMessagesOfATenantThatSharesATurn},
	{"packed letters", packLetters},
	{"closing workers", closeDuringJobs},
	{"window of takes", TestABrakeGivesTakesAWindow},
	{"widened windows", TestAWidenedQueueDoublesItsLeasesOnce},
	{"window of consumers", TestABrakeGivesConsumersAWindowUntilTheyAck},
	{"recent acks", TestOnlyARecentAckLiftsTheWindow},
	{"turns of paced queues", TestPacedQueuesGetTheirTokensInTurn},
	{"trims that wait", TestALoweredLimitWaitsForTheEndOfTheBrake},
	{"trims that go on", TestRoutineTrimsAndDeletingLimitsNeverWait},
	{"end of a brake", TestABrakeEndsUnlessItIsRepeated},
	{"stopped trim", TestABrakeStopsATrimThatHasBegun},
	{"unused queue that waits to trim", TestAnUnusedQueueThatWaitsToTrimEndsAfterTheBrake},
	{"bytes of a repeated take", TestARepeatedTakeGetsOnlyTheBytesThatItAsksFor},
	{"take that is sent again", TestTakeThatIsSentAgainMayGainItsAttemptID},
	{"brake and attempt IDs", leaveShardBraking},
	{"left jobs with a TTL", leaveJobsWithTTL},
	{"topics of SNS", publishToSNSTopics},
}

// testsOfUpgrades choose their machine versions themselves.
var testsOfUpgrades = []namedTest{
	{"declarations", TestDeclaringAQueueAgainStopsNoDeadLetter},
	{"endless failures", TestTakenMessageThatFailsWithoutEndLetsOthersPass},
	{"forwarded letters", TestRoutedLetterKeepsItsOriginFromVersion4On},
	{"operator policies", TestAnOperatorPolicyBindsFromVersion5},
	{"owners of policies", TestOnlyTheFeedsOfPoliciesOutliveTheirOwner},
	{"parts of rights", TestPartsOfRightsNeedVersion5AndSurviveOlderClients},
	{"quorum queues", TestMessageThatFailsWithoutEndGoesToTheBackOfAQuorumQueue},
	{"purge of IDs", TestPurgeRemovesDeduplicationIDsOnlyWithItsFlag},
	{"redrive", TestRedrivePushesNothingOutFromVersion4On},
	{"traffic of exchanges", TestAMessageCountsAtTheExchangeThatItNames},
	{"waiting for retries", TestRaiseKeepsTheOrderOfExclusiveQueuesWithTheBackoffOfAPolicy},
	{"changes of policies", TestAChangeOfPoliciesIsUnfinishedUntilTheLeaderIsDone},
	{"option for tenants", TestTenantLimitNeedsVersion7},
	{"order of headers", TestWindowIgnoresTheOrderOfAMQPHeadersFromVersion7},
	{"retry copies", TestRetryCopyBecomesTheSuccessorFromVersion7},
	{"paced consumers", TestAPacedQueueDeliversForEachIntervalAndAck},
	{"paced takes", TestTakesAndWatchesOfAPacedQueueNeedTokens},
	{"refused tenants", TestOnlyAQueueThatRefusesTenantsReportsTheirLimit},
	{"reserve of takes", TestQueuesWithFewTakesShareAReserve},
	{"ack after a nack", TestAckAfterANackRemovesOnlyAMessageTakenThroughSQS},
	{"first results", TestTiedSessionKeepsItsFirstResult},
	{"refused brakes", TestABrakeNeedsVersion10AndItsFigures},
	{"acks before the brake", TestAcksBeforeVersion10CountOnNoReplica},
	{"ends of pacings", TestFewPacingsEndInOneEntryFromVersion10On},
	{"labels of exchanges", TestOnlyTheLabelsOfSQSChangeInAnExchange},
}

// recordTests runs tests, and records the entries of their drivers. It raises each driver to the
// newest version before its test, or with late after it.
func recordTests(t *testing.T, tests []namedTest, late bool) (logs []recorded.Log) {
	var all []*recorded.Log
	recordDriver = func(d *driver) {
		_, name, _ := strings.Cut(d.t.Name(), "/")
		l := &recorded.Log{Name: name, Group: d.s.Group()}
		all = append(all, l)
		d.sent = recordEntry(l)
		raise := func() { d.do(&command.SetVersion{Version: command.VersionCurrent}) }
		if late {
			d.t.Cleanup(raise)
		} else {
			raise()
		}
	}
	defer func() { recordDriver = nil }()
	for _, x := range tests {
		t.Run(x.name, x.test)
	}
	for _, l := range all {
		logs = append(logs, *l)
	}
	return logs
}

// removeAuthorOfPolicy declares, uses and changes queues and exchanges under policies, before and after
// the author of the policies is removed.
func removeAuthorOfPolicy(t *testing.T) {
	const definition = `{"alternate-exchange":"amq.fanout","dead-letter-exchange":"amq.fanout","max-length":5}`
	d, all := newUsersDriver(t), []string{">"}
	tenant := access.User{Name: "tenant", Publish: all, Consume: all, Manage: all}
	d.setUsers(access.User{Name: "author", Admin: true}, tenant)
	extras := access.Extras{Policies: []access.Policy{
		{Vhost: "/", Name: "keep", Pattern: ".", Definition: []byte(definition), Owner: "author"},
		{Vhost: "/", Name: "limit", Pattern: ".", Definition: []byte(`{"max-length":5}`), Owner: "author", Operator: true},
	}}
	d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Extras: extras.Encode()})
	labels := []api.Label{{Name: vhost.DeclarationLabel, Value: fmt.Sprintf("{%q:%s}", vhost.PolicyField, definition)}}
	options := api.QueueOptions{Labels: labels, Rules: api.QueueRules{
		MaxReady: api.LimitOf(5), DeadLetterRoute: api.DeadLetterRoute{Set: true, Exchange: "amq.fanout"},
	}}
	use := func(queue string) {
		exchange := "to-" + queue
		d.do(&command.QueueCreate{OpHeader: d.as("tenant"), Queue: queue, Options: options, PolicyOwner: "author"})
		d.do(&command.Bind{OpHeader: d.as("tenant"), Binding: api.Binding{Source: "amq.fanout", Destination: queue}})
		for _, alternate := range []string{"amq.direct", "amq.fanout"} {
			d.do(&command.ExchangeCreate{OpHeader: d.as("tenant"), Name: exchange, Exchange: api.Exchange{Alternate: alternate, Labels: labels}, PolicyOwner: "author"})
			d.do(&command.Route{OpHeader: d.as("tenant"), Count: 1, Records: routedMessage(t, record.Message{}, exchange, "key")})
		}
		for _, c := range []api.OptionsChange{
			{Set: api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(1000)}}},
			{RemoveLabels: []string{vhost.DeclarationLabel}},
		} {
			d.do(&command.QueueOptions{OpHeader: d.as("tenant"), Queue: queue, Change: c})
			d.do(&command.QueueChange{OpHeader: d.as("tenant"), Queue: queue, Change: api.QueueChange{Options: c}})
		}
		d.ok(&command.QueueChange{OpHeader: d.as("tenant"), Queue: queue, Change: api.QueueChange{Options: api.OptionsChange{Set: options}}, PolicyOwner: "author"})
		d.do(&command.Publish{OpHeader: d.as("tenant"), Queue: queue, Count: 6, Records: testRecords(6, 4)})
	}
	use("early")
	d.setUsers(tenant)
	use("early")
	use("late")
}

// protectQueues declares queues under an operator policy with backoff, a failure limit and a breaker. Their
// messages fail until the breakers open, and a user who is no administrator tries to lift the policy.
func protectQueues(t *testing.T) {
	const definition = `{"breaker":true,"failure-limit":10,"max-length":100,"retry":"exponential"}`
	d, all := newUsersDriver(t), []string{">"}
	d.setUsers(access.User{Name: "ops", Admin: true}, access.User{Name: "ann", Publish: all, Consume: all, Manage: all})
	extras := access.Extras{Policies: []access.Policy{
		{Vhost: "/", Name: "protect", Pattern: ".*", Definition: []byte(definition), Owner: "ops", Operator: true},
	}}
	d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Extras: extras.Encode()})
	settings := api.QueueSettings{Breaker: true, FailureLimit: 10, Retry: api.RetryExponential}
	for _, queue := range []string{"classic", "quorum", "late"} {
		label := fmt.Sprintf(`{"operator_policy":"protect",%q:%s}`, vhost.PolicyField, definition)
		if queue == "quorum" {
			label = `{"x-queue-type":"quorum",` + label[1:]
		}
		options := api.QueueOptions{Labels: declaredAs(label), Rules: api.QueueRules{MaxReady: api.LimitOf(100)}}
		d.do(&command.QueueCreate{OpHeader: d.as("ann"), Queue: queue, Escapes: "protect"})
		d.ok(&command.QueueCreate{OpHeader: d.as("ann"), Queue: queue, Settings: settings, Options: options})
		d.ok(&command.Publish{OpHeader: d.as("ann"), Queue: queue, Count: 20, Records: testRecords(20, 4)})
		var items []api.SettleItem
		for i, e := range d.ok(&command.Take{OpHeader: d.as("ann"), Queue: queue, MaxMessages: 11, QueueLease: true, Door: "amqp"}).Effects {
			if i == 0 {
				d.do(&command.Unread{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Node: "n", Client: "c", NoMemory: true})
			} else if e.Token != 0 {
				items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionNack, Reason: api.ReasonMessage})
			}
		}
		d.ok(&command.Settle{OpHeader: d.as("ann"), Items: items})
		if b := d.queue(queue).Breaker; b.State != api.BreakerIsOpen {
			t.Errorf("the breaker of %s is not open: %+v", queue, b)
		}
		d.do(&command.QueueUpdate{OpHeader: d.as("ann"), Queue: queue})
		d.do(&command.QueueOptions{OpHeader: d.as("ann"), Queue: queue, Change: api.OptionsChange{RemoveRules: api.RuleMaxReady}})
		d.do(&command.QueueOptions{OpHeader: d.as("ann"), Queue: queue, Change: api.OptionsChange{RemoveLabels: []string{vhost.DeclarationLabel}}})
		d.lease += 6000
	}
	d.ok(&command.QueueUpdate{OpHeader: d.as("ops"), Queue: "classic"})
}

// keepLetters overfills bounded queues under a policy that keeps their dead letters, with and without a dead-letter
// exchange. It rejects their messages, and tries to delete them. The policy also deduplicates, and has a consumer timeout.
func keepLetters(t *testing.T) {
	const own, timeout = `"drop-dead-letters":false,"dedup-window":"1h","dedup-capacity":100`, `"consumer-timeout":60000`
	d := newUsersDriver(t)
	p := access.Policy{Vhost: "/", Name: "protect", Pattern: ".*", Definition: []byte("{" + own + "," + timeout + "}"), Operator: true}
	extras := access.Extras{Policies: []access.Policy{policy.ToStore(p)}}
	d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Extras: extras.Encode()})
	labels := declaredAs(fmt.Sprintf(`{%q:{%s},"operator_policy":"protect",%q:{%s}}`, vhost.SettingsField, own, vhost.PolicyField, timeout))
	for i, route := range []api.DeadLetterRoute{{}, {Set: true, Exchange: "missing"}} {
		queue := fmt.Sprint("q", i)
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: queue, Settings: api.QueueSettings{DedupMs: 3_600_000, DedupCapacity: 100},
			Options: api.QueueOptions{Labels: labels, Rules: api.QueueRules{MaxReady: api.LimitOf(2), DeadLetterRoute: route}}})
		for n := range 6 {
			d.do(&command.Publish{OpHeader: d.as(""), Queue: queue, Count: 1, Records: recordsOfKind(1, 4, record.Message{DedupID: fmt.Sprint(n % 5)})})
		}
		d.ok(&command.Settle{OpHeader: d.as(""), Items: d.takeThrough("amqp", queue, 2, api.ActionReject)})
		if r := d.do(&command.QueueDelete{OpHeader: d.as(""), Queue: queue, IfNoneWaiting: true}).Results[0]; r.Cause != api.CauseWaiting || r.Value != 5 {
			t.Errorf("%s has not kept five letters: %+v", queue, r)
		}
	}
}

// leavePoliciesUnfinished has unfinished changes of policies both in its middle and at its end.
func leavePoliciesUnfinished(t *testing.T) {
	d := newExtrasDriver(t)
	for range 2 {
		d.storePolicy("a")
		d.storePolicy("b", "x", "y")
		d.storePolicy("c", command.AllExchanges)
		d.ok(&command.PoliciesDone{Revision: d.s.access.Rules.Revision() - 2})
	}
}

// leaveConsumersAwaited loses the node of some consumers, and overfills their queues. The consumers are awaited both
// in its middle and at its end.
func leaveConsumersAwaited(t *testing.T) {
	d := newDriver(t)
	for round := range 2 {
		d.lease += api.AwaitConsumerMillis
		lost := &driver{id: sessionID(fmt.Sprint("lost", round))}
		commands := []command.Command{&command.Open{Session: lost.id}, &command.Attach{Session: lost.id, Epoch: 1, Node: "lost"}}
		queues := []string{"drops", "refuses", "single"}
		for i, queue := range queues {
			commands = append(commands,
				&command.QueueCreate{OpHeader: lost.op(), Queue: queue, Settings: api.QueueSettings{Exclusive: queue == "single"},
					Options: api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(1), RefuseWhenFull: queue == "refuses"}}},
				&command.Consume{OpHeader: lost.op(), Queue: queue, Consumer: uint32(i), CreditMessages: 5})
		}
		d.do(commands...)
		d.ok(&command.DetachNode{Node: "lost"})
		for _, queue := range queues {
			d.do(&command.Publish{OpHeader: d.op(), Queue: queue, Count: 8, Records: testRecords(8, 4)})
		}
		if q := d.queue("drops"); q.Ready < 8 {
			t.Errorf("the queue does not wait for its consumer: %+v", q)
		}
	}
}

// probeThroughLongOutage rejects messages of a fair queue that keeps them. Then its probes fail or stay without an
// answer, until the pauses of its breaker are at their longest.
func probeThroughLongOutage(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q",
		Settings: api.QueueSettings{Breaker: true, Fair: true, FailureLimit: 10},
		Options:  api.QueueOptions{Rules: api.QueueRules{DropDeadLetters: true, KeepRejected: true, TenantMaxLeased: 15}}})
	for _, tenant := range []string{"a", "b", "c"} {
		d.publishKind(25, record.Message{Tenant: tenant})
	}
	take := func(action api.Action) (items []api.SettleItem) {
		for _, e := range d.ok(&command.Take{OpHeader: d.op(), Queue: "q", MaxMessages: 12, QueueLease: true}).Effects {
			if e.Token != 0 {
				items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: action, Reason: api.ReasonMessage})
			}
		}
		return items
	}
	for _, action := range []api.Action{api.ActionReject, api.ActionNack} {
		items := take(action)
		d.ok(&command.Settle{OpHeader: d.op(), Items: items})
	}
	var leased []api.SettleItem
	for round := range 150 {
		d.lease = max(d.lease, d.s.queueNamed("q").breaker.until)
		d.do()
		leased = append(leased, take(api.ActionNack)...)
		if round%3 == 0 {
			d.ok(&command.Settle{OpHeader: d.op(), Items: leased})
			leased = nil
		}
	}
	if b := d.s.queueNamed("q").breaker; b.pauseMillis != api.BreakerOpenMillis || b.round < 2 {
		t.Errorf("the breaker lacks its longest pause or doubled probes: %+v", b)
	}
}

// shortenHistories fails messages with long errors of several kinds, within the budget for histories and beyond it.
// Their letters stay, move to a target, or pass an exchange.
func shortenHistories(t *testing.T) {
	frames := strings.Repeat("\tat shop.Orders.handle(Orders.java:40)\r\n", 10)
	texts := []string{
		"brief", stackTrace(0), "java.io.IOException: closed\r\n" + frames, "a" + strings.Repeat("ü", 200),
		"panic: no order\n\ngoroutine 1 [running]:\nmain.f()\n" + frames, "Error: no order\n" + frames + "}\n\nNode.js v22.1.0",
		"PaymentException: down\nStack trace:\n" + strings.Repeat("#0 /app/Handler.php(77): handle()\n", 11) + "#11 {main}",
		"OrderException\r\n" + frames + "Caused by: IOException\r\n" + frames,
	}
	w := &brokenWorker{driver: newDriver(t), text: func(n int) string { return texts[n%len(texts)] }}
	w.s.bounds.History = 16 << 10
	w.create("to", 0, api.QueueOptions{})
	w.create("routed", len(texts), withLetterRoute)
	w.settle("routed", 1, api.ActionReject, 0)
	w.create("q", 25, api.QueueOptions{})
	w.nack("q", 1)
	w.create("forwarded", len(texts), api.QueueOptions{DeadLetterTarget: "to"})
	w.nack("q", 9)
	w.publish("q", 60)
	w.settle("q", 1, api.ActionReject, 0)
	w.nack("forwarded", 10)
	if d := w.last("forwarded.dlq").death(); d.Forgotten != 9 {
		t.Errorf("the history is not short: %+v", d)
	}
	w.move("forwarded.dlq", "to")
	w.route("routed", "to")
	w.ok(&command.QueuePurge{OpHeader: w.op(), Queue: "q.dlq"})
	w.nack("to", 2)
}

// leaveQueuesSlowed has a paced queue and two spent dispatch quotas, both in its middle and at its end.
func leaveQueuesSlowed(t *testing.T) {
	w := &brokenWorker{driver: newDriver(t)}
	queues := []string{"paced", "minute", "hour"}
	for i, quota := range []api.Rate{{}, {Count: 7, Seconds: 60}, {Count: 500, Seconds: 3600}} {
		w.create(queues[i], 200, api.QueueOptions{Rules: api.QueueRules{DispatchQuota: quota}})
	}
	for round := range 20 {
		w.lease += 3000
		w.ok(&command.Pace{Queue: "paced", EveryMillis: 1000})
		action := []api.Action{api.ActionNack, api.ActionAck}[round%2]
		for _, queue := range queues {
			var items []api.SettleItem
			for _, e := range w.ok(&command.Take{OpHeader: w.op(), Queue: queue, MaxMessages: 50, QueueLease: true}).Effects {
				if e.Token != 0 {
					items = append(items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token,
						Action: action, Reason: api.ReasonMessage, Error: stackTrace(round)})
				}
			}
			w.do(&command.Settle{OpHeader: w.op(), Items: items})
		}
	}
	for _, queue := range queues {
		if q := w.queue(queue); q.Ready == 0 || q.Ready == 200 {
			t.Errorf("%s does not deliver slowly: %+v", queue, q)
		}
	}
}

// packLetters has packed pages of rejected, dropped and expiring messages, both in its middle and at its end. It
// takes, moves and purges some of them.
func packLetters(t *testing.T) {
	const messages = pages.PackFrom + 300
	w := &brokenWorker{driver: newDriver(t), text: func(n int) string { return fmt.Sprint("error ", n%40) }, shuffle: true}
	w.create("rejected", 0, api.QueueOptions{})
	w.create("dropped", 0, api.QueueOptions{Rules: api.QueueRules{MaxReady: api.LimitOf(1)}})
	w.create("to", 0, api.QueueOptions{})
	w.ok(&command.QueueCreate{OpHeader: w.op(), Queue: "expiring", Settings: api.QueueSettings{TTLMs: 1000, ExpiredDead: true}})
	for range 2 {
		w.publish("rejected", messages/2)
		w.nack("rejected", 1)
		w.settle("rejected", 1, api.ActionReject, 0)
		w.publish("dropped", messages/2)
		w.publish("expiring", messages/2)
	}
	packed := func(queues ...string) {
		for _, queue := range queues {
			if w.stored(queue).returned.Packed() == (pages.Counts{}) {
				t.Errorf("%s has no packed page", queue)
			}
		}
	}
	packed("rejected.dlq", "dropped.dlq", "expiring")
	for range 6 {
		w.lease += 300
		for _, queue := range []string{"rejected.dlq", "dropped.dlq"} {
			c := &command.Amend{OpHeader: w.op(), Queue: queue, Action: api.AmendMove, To: "to"}
			w.stored(queue).eachReturned(func(sequence uint64, m message) bool {
				if w.texts++; w.texts%150 == 0 {
					c.Items = append(c.Items, api.AmendItem{Place: sequence, Index: m.index, Position: m.position})
				}
				return true
			})
			w.ok(c)
			items := w.takeFrom(queue, 10, api.ActionAck)
			w.ok(&command.Settle{OpHeader: w.op(), Items: items})
		}
	}
	w.ok(&command.QueuePurge{OpHeader: w.op(), Queue: "dropped.dlq"})
	w.settle("to", 1, api.ActionReject, 0)
	packed("rejected.dlq", "expiring.dlq")
}

// closeDuringJobs abandons the oldest message of several kinds of queues, until it goes to the back where it can.
func closeDuringJobs(t *testing.T) {
	d := newDriver(t)
	reasons := []api.Reason{api.ReasonAbandoned, api.ReasonLeft}
	kinds := []api.QueueSettings{
		{Retry: api.RetryImmediate, FailureLimit: api.FailureLimitUnlimited},
		{Retry: api.RetryImmediate, FailureLimit: 3},
		{Retry: api.RetryImmediate, FailureLimit: 3, Exclusive: true},
		{Retry: api.RetryFixed},
		{Retry: api.RetryFixed, TTLMs: 1_500_000},
		{Retry: api.RetryFixed, TTLMs: 10_000_000},
	}
	queues := len(kinds) * len(reasons)
	for i := range queues {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: fmt.Sprint("q", i), Settings: kinds[i/len(reasons)]})
		d.publish(fmt.Sprint("q", i), 10)
	}
	for range 2*endlessFailures + 2 {
		d.lease += 100_000
		for i := range queues {
			c := &command.Settle{}
			for _, e := range d.ok(&command.Consume{OpHeader: d.op(), Queue: fmt.Sprint("q", i), Consumer: 1, CreditMessages: 1}).Effects {
				if e.Token != 0 {
					c.Items = append(c.Items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token,
						Action: api.ActionNack, Reason: reasons[i%len(reasons)]})
				}
			}
			cancel := &command.Cancel{OpHeader: d.op(), Consumer: 1}
			c.OpHeader = d.op()
			d.do(cancel, c)
		}
	}
	for i, passed := range []bool{false, false, true, true} {
		if q := d.s.queueNamed(fmt.Sprint("q", i)); (q.sequences > 10) != passed || q.messageCount() != 10 {
			t.Errorf("%s has %d messages, and has used %d places", q.name, q.messageCount(), q.sequences)
		}
	}
}

// leaveShardBraking has a brake, a queue at its window, a trim that waits, a recent ack and takes with attempt IDs,
// both in its middle and at its end.
func leaveShardBraking(t *testing.T) {
	d := newBrakeDriver(t, command.VersionCurrent, "window", "trim", "acked", "repeated")
	d.settleFirst(d.take("acked"), api.ActionAck)
	d.step(0, slowBrake, d.consume("window", 1))
	d.setRules("trim", api.QueueRules{MaxReady: api.LimitOf(20)})
	for round := range 30 {
		d.step(1000, slowBrake, &command.Take{OpHeader: d.op(), Queue: "repeated", MaxMessages: 2, QueueLease: true, Door: "sqs", AttemptID: fmt.Sprint(round / 10)})
	}
	if len(d.s.SlowedQueues()) != 2 || d.queue("repeated").Leased != 6 {
		t.Errorf("slowed: %+v, repeated: %+v", d.s.SlowedQueues(), d.queue("repeated"))
	}
}

// leaveJobsWithTTL leaves the oldest message of a queue again and again. It expires soon or late, and the messages
// behind it have a TTL or none.
func leaveJobsWithTTL(t *testing.T) {
	d := newDriver(t)
	lives := [][2]uint64{{0, 0}, {3_000_000, 0}, {3_000_000, 3_000_000}, {10_000_000, 0}}
	for i, life := range lives {
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: fmt.Sprint("q", i), Settings: api.QueueSettings{Retry: api.RetryFixed}})
		for _, ttl := range life {
			d.ok(&command.Publish{OpHeader: d.op(), Queue: fmt.Sprint("q", i), Count: 1, Records: recordsOfKind(1, 4, record.Message{TTLMillis: ttl})})
		}
	}
	for range 2 * endlessFailures {
		d.lease += 30_000
		for i := range lives {
			c := &command.Settle{}
			for _, e := range d.ok(&command.Consume{OpHeader: d.op(), Queue: fmt.Sprint("q", i), Consumer: 1, CreditMessages: 1}).Effects {
				c.Items = append(c.Items, api.SettleItem{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionNack, Reason: api.ReasonLeft})
			}
			cancel := &command.Cancel{OpHeader: d.op(), Consumer: 1}
			c.OpHeader = d.op()
			d.do(cancel, c)
		}
	}
}

// publishToSNSTopics stores a standard and a FIFO topic as the SQS door does. It changes their tags and a filter,
// and publishes new, repeated and reused deduplication IDs, also in commits.
func publishToSNSTopics(t *testing.T) {
	d := newDriver(t)
	for _, suffix := range []string{"", ".fifo"} {
		topic, labels := "events"+suffix, []api.Label{{Name: snstopic.Label, Value: "true"}}
		d.ok(&command.ExchangeCreate{OpHeader: d.op(), Name: topic, Exchange: api.Exchange{Labels: labels}})
		var keys []string
		for _, queue := range []string{"all" + suffix, "filtered" + suffix} {
			d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: queue, Settings: api.QueueSettings{DedupMs: 300_000, DedupCapacity: 100}})
			first := api.Binding{Source: topic, Destination: queue, Key: snstopic.Key(topic, queue), Arguments: snstopic.NextRevision(nil, nil)}
			second := first
			second.Arguments = snstopic.NextRevision(table.Append(nil, snstopic.FilterPolicy, table.Text(`{"kind":["paid"]}`)), first.Arguments)
			d.ok(&command.Bind{OpHeader: d.op(), Binding: first})
			d.ok(&command.Bind{OpHeader: d.op(), Binding: second})
			d.ok(&command.Unbind{OpHeader: d.op(), Binding: first})
			keys = append(keys, first.Key)
		}
		for n := range 8 {
			tag := []api.Label{{Name: fmt.Sprint("sqs.tag.", n), Value: "x"}}
			d.ok(&command.ExchangeRelabel{OpHeader: d.op(), Name: topic, Set: tag, Remove: []string{fmt.Sprint("sqs.tag.", n-2)}})
			m := record.Message{Body: fmt.Append(nil, n%4)}
			if suffix != "" {
				m.GroupKey, m.DedupID = "g", fmt.Sprint(n%2)
			}
			to := routed.Address{Exchange: topic, Keys: keys[:1+n%2]}
			if d.s.version >= command.VersionMarks {
				to.Mark = routed.First
			}
			message := addressed(t, m, to)
			d.do(&command.Route{OpHeader: d.op(), Count: 1, Records: message})
			d.do(&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Count: 1, Records: message}}})
		}
	}
	if q := d.queue("all.fifo"); q.Ready != 2 {
		t.Errorf("the FIFO queue has not stored each ID once: %+v", q)
	}
}

// usePrefixPermissions lets a user with prefixes and parts of rights use names inside and outside of them, before
// and after the rights shrink.
func usePrefixPermissions(t *testing.T) {
	d := newUsersDriver(t)
	for _, rights := range []string{
		`"publish":["job**"],"consume":["job**"],"manage":["job**","bind:other"]`,
		`"publish":["jobs-**"],"consume":["jobs-a**"],"manage":["bind:job**"]`,
	} {
		document := `{"users":[{"name":"ann",` + rights + `},{"name":"ops","admin":true}]}`
		d.ok(&command.AccessSet{Revision: d.s.access.Rules.Revision(), Document: []byte(document), Extras: new(access.Extras).Encode(), Whole: true})
		for _, queue := range []string{"job", "jobs-a", "jobs-b.eu", "other"} {
			d.do(&command.QueueCreate{OpHeader: d.as("ann"), Queue: queue})
			d.do(&command.QueueCreate{OpHeader: d.as("ops"), Queue: queue})
			d.do(&command.ExchangeCreate{OpHeader: d.as("ann"), Name: "job-events", Exchange: api.Exchange{Type: api.ExchangeTopic}})
			d.do(&command.Bind{OpHeader: d.as("ann"), Binding: api.Binding{Source: "job-events", Destination: queue, Key: "#"}})
			d.do(&command.Route{OpHeader: d.as("ann"), Count: 1, Records: routedMessage(t, record.Message{}, "job-events", "key")})
			d.do(&command.Publish{OpHeader: d.as("ann"), Queue: queue, Count: 1, Records: testRecords(1, 4)})
			d.do(&command.Consume{OpHeader: d.as("ann"), Queue: queue, Consumer: 1, CreditMessages: 1})
			d.do(&command.QueuePurge{OpHeader: d.as("ann"), Queue: queue})
		}
	}
}

// hashKeys routes the same keys through a consistent-hash exchange while it gains bindings.
func hashKeys(t *testing.T) {
	d := newUsersDriver(t)
	d.ok(&command.ExchangeCreate{OpHeader: d.as(""), Name: "by-header", Exchange: api.Exchange{Type: api.ExchangeConsistentHash, HashHeader: "customer"}})
	d.ok(&command.ExchangeCreate{OpHeader: d.as(""), Name: "by-id", Exchange: api.Exchange{Type: api.ExchangeConsistentHash, HashProperty: "message_id"}})
	d.ok(&command.ExchangeCreate{OpHeader: d.as(""), Name: "by-key", Exchange: api.Exchange{Type: api.ExchangeConsistentHash}})
	for weight := 1; weight <= 4; weight++ {
		queue := fmt.Sprint("part", weight)
		d.ok(&command.QueueCreate{OpHeader: d.as(""), Queue: queue})
		d.ok(&command.Consume{OpHeader: d.as(""), Queue: queue, Consumer: 1, CreditMessages: 100})
		for _, exchange := range []string{"by-header", "by-id", "by-key"} {
			d.ok(&command.Bind{OpHeader: d.as(""), Binding: api.Binding{Source: exchange, Destination: queue, Key: fmt.Sprint(weight)}})
			d.do(&command.Route{OpHeader: d.as(""), Count: 1, Records: routedMessage(t, record.Message{}, exchange, "key")})
		}
		var records []byte
		for key := range 20 {
			records = append(records, routedMessage(t, record.Message{}, "by-key", fmt.Sprint("customer-", key))...)
		}
		d.ok(&command.Route{OpHeader: d.as(""), Count: 20, Records: records})
	}
}

// reachLimitsOfSession makes one consumer and one request more than a session can have.
func reachLimitsOfSession(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "r"})
	consume := func(i int) command.Command {
		return &command.Consume{OpHeader: d.op(), Queue: []string{"q", "r"}[i%2], Consumer: uint32(i)}
	}
	d.many(api.MaxConsumersPerSessionV3, consume)
	d.refused(consume(api.MaxConsumersPerSessionV3), Result{Code: api.CodeBusy, Cause: api.CauseSessions, RetryAfterMs: api.RetryCountMillis})
	ask := func(int) command.Command {
		return &command.Request{OpHeader: d.op(), Queue: "q", Records: recordsOfKind(1, 4, record.Message{DeadlineMillis: uint64(d.lease) + 1000})}
	}
	d.many(api.MaxRequests, ask)
	d.refused(ask(0), Result{Code: api.CodeBusy, Cause: api.CauseRequests, RetryAfterMs: api.RetryCountMillis})
	d.lease = 1000
	d.do() // the requests end
	d.ok(ask(0))
}

// reachConsumersOfQueue makes one consumer more than a queue can have.
func reachConsumersOfQueue(t *testing.T) {
	d := newDriver(t)
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q"})
	for n := 0; ; n++ {
		id := sessionID(fmt.Sprint("c", n))
		commands := []command.Command{&command.Open{Session: id}, &command.Attach{Session: id, Epoch: 1, Node: "n"}}
		for i := range uint64(100) {
			commands = append(commands, &command.Consume{
				OpHeader: command.OpHeader{Session: id, Epoch: 1, Number: i + 1, AnsweredThrough: i}, Queue: "q", Consumer: uint32(i)})
		}
		if d.do(commands...).Results[len(commands)-1].Code != api.CodeOK {
			return
		}
	}
}

// changeLongQueue removes messages from the middle of queues that have several packed chunks.
func changeLongQueue(t *testing.T) {
	d := newDriver(t)
	rng := rand.New(rand.NewPCG(1, 0))
	for _, group := range []string{"", "g"} {
		name := "q" + group
		d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: name})
		for range 2 {
			d.ok(&command.Publish{OpHeader: d.op(), Queue: name, Count: 500, Records: recordsOfKind(500, 4, record.Message{GroupKey: group})})
		}
		for i := range 12 {
			c := &command.Amend{OpHeader: d.op(), Queue: name, Action: []api.AmendAction{api.AmendDelete, api.AmendRequeue, api.AmendSchedule}[i%3], AtMillis: 5000}
			d.s.Messages(name, func(m MessageInfo) bool {
				if rng.IntN(30) == 0 || (i == 0 && m.Place > 768) { // the whole last chunk
					c.Items = append(c.Items, api.AmendItem{Place: m.Place, Index: m.ID.Index, Position: m.ID.Position})
				}
				return true
			})
			d.do(c)
		}
		d.s.bounds.Evictions = 100
		d.ok(&command.QueueUpdate{OpHeader: d.op(), Queue: name, Settings: api.QueueSettings{MaxBytes: 2000, Overflow: api.OverflowDropOldest, GroupBatch: 400}})
		d.do(&command.Publish{OpHeader: d.op(), Queue: name, Count: 1, Records: testRecords(1, 4)})
		a := d.ok(&command.Consume{OpHeader: d.op(), Queue: name, Consumer: uint32(len(name)), CreditMessages: 500})
		for range 4 { // more deliveries than the queue remembers as requeued
			c := &command.Amend{OpHeader: d.op(), Queue: name, Action: api.AmendRequeue}
			for _, e := range a.Effects {
				c.Items = append(c.Items, api.AmendItem{Place: e.Place, Index: e.ID.Index, Position: e.ID.Position})
			}
			a = d.do(c)
		}
		e := a.Effects[0]
		d.do(&command.Settle{OpHeader: d.op(), Items: []api.SettleItem{{Incarnation: e.Incarnation, Place: e.Place, Token: e.Token, Action: api.ActionReject, Error: "a" + strings.Repeat("é", 600)}}})
		d.ok(&command.QueuePurge{OpHeader: d.op(), Queue: name})
	}
}

// refuseEverything sends commands that are too large, each by another limit.
func refuseEverything(t *testing.T) {
	d := newDriver(t)
	long, words := strings.Repeat("a", api.MaxPrincipalBytes+1), strings.Repeat("a.", 32)+"a"
	d.ok(&command.QueueCreate{OpHeader: d.op(), Queue: "q", Settings: api.QueueSettings{Fair: true}})
	d.ok(&command.TopicCreate{OpHeader: d.op(), Topic: "t"})
	subscribe := func(i int) command.Command {
		return &command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: fmt.Sprint("s", i), Filter: ">"}
	}
	d.many(api.MaxFanOut/api.MaxItems+1, subscribe)
	a := d.do(
		&command.Open{Session: sessionID("x"), Principal: long},
		&command.Attach{Session: d.id, Epoch: 1, Node: "n", Tokens: make([]uint64, api.MaxHeldTokens+1)},
		&command.Consume{OpHeader: d.op(), Queue: "q", CreditBytes: api.MaxCreditBytes + 1},
		&command.Consume{OpHeader: d.op(), Queue: "q", Concurrency: api.MaxConcurrency + 1},
		&command.TenantWeight{OpHeader: d.op(), Queue: "q", Tenant: long},
		&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "s", Filter: long},
		&command.Subscribe{OpHeader: d.op(), Topic: "t", Queue: "s", Filter: words},
		&command.Commit{OpHeader: d.op(), Publishes: []command.CommitPublish{{Queue: "t", Count: api.MaxItems, Records: testRecords(api.MaxItems, 4)}}},
	)
	for i, r := range a.Results {
		if r.Code != api.CodeInvalid && r.Code != api.CodeTooLarge {
			t.Errorf("command %d: %+v", i, r)
		}
	}
}
