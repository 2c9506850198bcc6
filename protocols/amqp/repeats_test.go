package amqp

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/table"
)

const readTime = 4 * time.Millisecond

var (
	declareA = &frame.QueueDeclare{Queue: "a"}
	declareB = &frame.QueueDeclare{Queue: "b"}
	bindA    = &frame.QueueBind{Queue: "a", Exchange: "x"}
)

// failDeclarations makes each declaration take readTime, and the next ones fail with the given errors.
func (s *scene) failDeclarations(errs ...error) {
	s.set(func() {
		s.declaring = func(frame.Method) (err error) {
			time.Sleep(readTime)
			if len(errs) > 0 {
				err, errs = errs[0], errs[1:]
			}
			return err
		}
	})
}

// isEarly sends a declaration, and reports whether its answer comes at once.
func (c *rawClient) isEarly(m frame.Method) bool {
	begin := time.Now()
	c.send(1, m)
	require.Equal(c, m.ID()+1, causeOf(c.frame()))
	return time.Since(begin) == 0
}

// repeat is like isEarly, and then publishes.
func (c *rawClient) repeat(m frame.Method) bool {
	early := c.isEarly(m)
	c.write(message(1, "a", "x"))
	synctest.Wait()
	return early
}

// withStreak plays with a client whose next declaration is the first that may be answered early.
func withStreak(t *testing.T, play func(s *scene, c *rawClient)) {
	withScene(t, 10, func(s *scene) {
		s.failDeclarations()
		c := s.connect(frame.ConnectionTuneOk{})
		c.open(2)
		for range exactRepeats {
			require.False(s, c.repeat(declareA))
		}
		require.False(s, c.isEarly(declareB))
		require.False(s, c.isEarly(bindA))
		require.False(s, c.repeat(declareA))
		s.happened()
		play(s, c)
	})
}

func TestRepeatedDeclarationsShareOnlyAReadThatBeginsAfterThem(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		for range 3 {
			require.True(s, c.isEarly(declareB))
			synctest.Wait()
			require.True(s, c.repeat(declareA))
		}
		c.write(message(2, "other", "x"))
		require.Empty(s, s.happened())
		time.Sleep(time.Second)
		want := []string{"queue.declare", "queue.declare", "publish a x", "queue.declare", "publish a x", "publish a x", "publish other x"}
		require.Equal(s, want, s.happened())
		require.Equal(s, "a", fakeHandler{s: s}.LastQueue())
	})
}

func TestADeclarationWaitsForTheClusterAgain(t *testing.T) {
	selecting := func(m frame.Method) func(*scene, *rawClient) {
		return func(_ *scene, c *rawClient) {
			c.send(1, m)
			for range 2 * exactRepeats {
				c.repeat(declareA)
			}
		}
	}
	for name, before := range map[string]func(*scene, *rawClient){
		"without a publish":   func(_ *scene, c *rawClient) { c.isEarly(declareA) },
		"after two publishes": func(_ *scene, c *rawClient) { c.write(message(1, "a", "x")) },
		"after a pause":       func(*scene, *rawClient) { time.Sleep(answerLife) },
		"after a purge":       func(_ *scene, c *rawClient) { c.send(2, &frame.QueuePurge{}) },
		"after an ack":        func(_ *scene, c *rawClient) { c.send(1, &frame.BasicAck{}) },
		"after a passive one": func(_ *scene, c *rawClient) { c.isEarly(&frame.QueueDeclare{Queue: "a", Passive: true}) },
		"with confirms":       selecting(&frame.ConfirmSelect{}),
		"in a transaction":    selecting(&frame.TxSelect{}),
		"while blocked": func(s *scene, c *rawClient) {
			s.options.blocked("low on disk")
			next[*frame.ConnectionBlocked](c, 0)
		},
		"if too much is owed": func(s *scene, c *rawClient) {
			for range owedMax / 2 {
				require.True(s, c.repeat(declareA))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStreak(t, func(s *scene, c *rawClient) {
				before(s, c)
				require.False(s, c.isEarly(declareA))
			})
		})
	}
}

func TestOnlyPublishesThatCanReachItsQueueMakeADeclarationWait(t *testing.T) {
	// A send declares the parts that it names, and publishes once.
	type send struct{ exchange, kind, queue, binding, key string }
	for name, test := range map[string]struct {
		turns [2]send
		early bool
	}{
		"two queues":        {[2]send{{queue: "a", key: "a"}, {queue: "b", key: "b"}}, true},
		"two exchanges":     {[2]send{{exchange: "x", kind: "fanout"}, {exchange: "y", kind: "fanout"}}, true},
		"with their queues": {[2]send{{"x", "fanout", "a", "a", ""}, {"y", "fanout", "b", "b", ""}}, true},
		"two keys":          {[2]send{{"x", "direct", "a", "a", "a"}, {"x", "direct", "b", "b", "b"}}, true},
		"two patterns":      {[2]send{{"x", "topic", "a", "a.*", "a.1"}, {"x", "topic", "b", "b.#", "b"}}, true},
		"one queue":         {[2]send{{queue: "a", key: "a"}, {queue: "b", key: "a"}}, false},
		"one fanout":        {[2]send{{"x", "fanout", "a", "a", "a"}, {"x", "fanout", "b", "b", "b"}}, false},
		"one pattern":       {[2]send{{"x", "topic", "a", "a.#", "a.1"}, {"x", "topic", "b", "a", "a"}}, false},
		"unknown bindings":  {[2]send{{"x", "direct", "a", "", "a"}, {"y", "direct", "b", "b", "b"}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			withScene(t, 10, func(s *scene) {
				s.failDeclarations()
				c := s.connect(frame.ConnectionTuneOk{})
				var lastRound time.Time
				for range exactRepeats + 3 {
					lastRound = time.Now()
					for _, turn := range test.turns {
						if turn.exchange != "" {
							c.isEarly(&frame.ExchangeDeclare{Exchange: turn.exchange, Type: turn.kind})
						}
						if turn.queue != "" {
							c.isEarly(&frame.QueueDeclare{Queue: turn.queue})
						}
						if turn.binding != "" {
							c.isEarly(&frame.QueueBind{Queue: turn.queue, Exchange: turn.exchange, RoutingKey: turn.binding})
						}
						m := &frame.BasicPublish{Exchange: turn.exchange, RoutingKey: turn.key}
						c.write(frame.AppendContent(method(1, m), 1, nil, []byte("x"), frameMax))
					}
				}
				require.Equal(s, test.early, time.Since(lastRound) == 0)
			})
		})
	}
}

func TestABatchThroughAnExchangeCountsForEveryQueue(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		c.isEarly(&frame.QueueBind{Queue: "b", Exchange: "y"})
		require.True(s, c.isEarly(declareA))
		for range 3 {
			c.write(frame.AppendContent(method(1, &frame.BasicPublish{Exchange: "y"}), 1, nil, []byte("x"), frameMax))
		}
		require.False(s, c.isEarly(declareA))
	})
}

func TestAConnectionThatMayAckGetsNoEarlyAnswers(t *testing.T) {
	for m, early := range map[frame.Method]bool{
		&frame.BasicConsume{}:            false,
		&frame.BasicGet{}:                false,
		&frame.BasicConsume{NoAck: true}: true,
		&frame.BasicGet{NoAck: true}:     true,
	} {
		withStreak(t, func(s *scene, c *rawClient) {
			c.send(2, m, &frame.BasicConsume{NoAck: true}, declareB)
			for causeOf(c.frame()) != new(frame.QueueDeclareOk).ID() { // skips the message of a get
			}
			for range 2 * exactRepeats {
				c.repeat(declareA)
			}
			require.Equal(s, early, c.isEarly(declareA), "after %#v", m)
		})
	}
}

func TestAnEarlyAnswerCountsThePublishesToItsOwnQueue(t *testing.T) {
	for _, flushTime := range []time.Duration{0, 3 * readTime, 2 * answerLife} {
		withStreak(t, func(s *scene, c *rawClient) {
			s.set(func() { s.flushTime = flushTime })
			count := func(m frame.Method) int {
				c.send(1, m)
				return int(next[*frame.QueueDeclareOk](c, 1).MessageCount)
			}
			targets := []*frame.BasicPublish{{RoutingKey: "a"}, {RoutingKey: "c"}, {Exchange: "x", RoutingKey: "a"}}
			want := exactRepeats + 1
			for i := range 150 {
				begin := time.Now()
				require.Equal(s, want, count(declareA))
				require.Zero(s, count(declareB))
				if flushTime < answerLife {
					require.Zero(s, time.Since(begin))
				}
				m := targets[i%len(targets)]
				c.write(frame.AppendContent(method(1, m), 1, nil, []byte("x"), frameMax))
				if m == targets[0] {
					want++
				}
				time.Sleep(3 * time.Millisecond)
			}
		})
	}
}

func TestAnEarlyAnswerCountsThePublishesThatItsBindingsLeadToTheQueue(t *testing.T) {
	for kind, x := range map[string]struct{ exchanges, bindings, keys [2]string }{
		"direct": {[2]string{"x", "x"}, [2]string{"a", "b"}, [2]string{"a", "b"}},
		"topic":  {[2]string{"x", "x"}, [2]string{"a.*", "b.#"}, [2]string{"a.1", "b"}},
		"fanout": {[2]string{"x", "y"}, [2]string{"a", "b"}, [2]string{}},
	} {
		withScene(t, 10, func(s *scene) {
			s.failDeclarations()
			c, queues := s.connect(frame.ConnectionTuneOk{}), []*frame.QueueDeclare{declareA, declareB}
			for i, q := range queues {
				c.isEarly(&frame.ExchangeDeclare{Exchange: x.exchanges[i], Type: kind})
				c.isEarly(q)
				c.isEarly(&frame.QueueBind{Queue: q.Queue, Exchange: x.exchanges[i], RoutingKey: x.bindings[i]})
			}
			var counts []uint32 // of the first queue; the fake cluster routes nothing
			for range exactRepeats {
				for i, q := range queues {
					c.send(1, q)
					if n := next[*frame.QueueDeclareOk](c, 1).MessageCount; i == 0 {
						counts = append(counts, n)
					}
					m := &frame.BasicPublish{Exchange: x.exchanges[i], RoutingKey: x.keys[i]}
					c.write(frame.AppendContent(method(1, m), 1, nil, []byte("x"), frameMax))
				}
			}
			last := counts[len(counts)-3:]
			require.Equal(s, []uint32{last[0], last[0] + 1, last[0] + 2}, last, kind)
		})
	}
}

func TestADeclarationIsRepeatedWithItsArgumentsInAnyOrder(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		for i, names := range [][2]string{{"x", "y"}, {"y", "x"}, {"x", "y"}} {
			arguments := table.Table{}.With(names[0], table.Int(1)).With(names[1], table.Int(1))
			require.Equal(s, i > 0, c.repeat(&frame.QueueDeclare{Queue: "a", Arguments: arguments}))
		}
		require.False(s, c.repeat(&frame.QueueDeclare{Queue: "a", Arguments: table.Table{}.With("x", table.Int(1)).With("y", table.Int(2))}))
	})
}

func TestABlockedPublishNeitherHoldsUpOwedOnesNorInvitesMore(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		s.set(func() { s.flushTime = time.Second })
		require.True(s, c.repeat(declareA))
		time.Sleep(answerLife + readTime)
		require.Equal(s, []string{"queue.declare", "publish a x"}, s.happened())
		require.False(s, c.isEarly(declareA))
	})
}

func TestPublishesBehindAnEarlyAnswerSurviveEachClose(t *testing.T) {
	for name, end := range map[string]func(*scene, *rawClient){
		"channel": func(_ *scene, c *rawClient) {
			c.send(1, &frame.ChannelClose{})
			next[*frame.ChannelCloseOk](c, 1)
		},
		"connection": func(_ *scene, c *rawClient) {
			c.send(0, &frame.ConnectionClose{})
			next[*frame.ConnectionCloseOk](c, 0)
		},
		"socket": func(_ *scene, c *rawClient) {
			c.hangUp()
			time.Sleep(time.Second)
		},
		"shutdown": func(s *scene, c *rawClient) {
			s.options.ended(errStopping)
			c.wantClose(frame.ConnectionForced, "shutdown")
		},
		"refused declaration": func(s *scene, c *rawClient) {
			s.failDeclarations(frame.Errorf(frame.AccessRefused, "revoked"))
			c.wantChannelClose(1, frame.AccessRefused, "revoked")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStreak(t, func(s *scene, c *rawClient) {
				for range 5 {
					require.True(s, c.repeat(declareA))
				}
				end(s, c)
				require.Len(s, slices.DeleteFunc(s.happened(), func(e string) bool { return e != "publish a x" }), 5)
			})
		})
	}
}

func TestABindThatWasAnsweredEarlyDeclaresItsDeletedQueue(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		s.failDeclarations(frame.Errorf(frame.NotFound, "no queue"))
		require.True(s, c.repeat(bindA))
		time.Sleep(time.Second)
		require.Equal(s, []string{"queue.declare", "queue.bind", "publish a x"}, s.happened())
	})
}

// A script may end without closing while the cluster has no leader. Without early answers it would have waited.
func TestALostConnectionWaitsLongerForWhatItOwes(t *testing.T) {
	withStreak(t, func(s *scene, c *rawClient) {
		work, elected := s.options.shared.Context, make(chan struct{})
		defer close(elected)
		s.set(func() {
			s.declaring = func(frame.Method) error {
				<-elected
				return nil
			}
		})
		require.True(s, c.repeat(declareA))
		c.hangUp()
		time.Sleep(20 * time.Second)
		require.NoError(s, work.Err())
		time.Sleep(time.Minute)
		require.Error(s, work.Err())
	})
}
