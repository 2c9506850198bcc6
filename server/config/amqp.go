package config

// HasAMQP reports whether the node serves AMQP.
func (c *Config) HasAMQP() bool { return c.AMQP != "" && c.AMQP != HTTPOff }

// OffersAnonymous reports whether a client of AMQP 1.0 may use the mechanism ANONYMOUS, which logs in as guest:guest.
func (c *Config) OffersAnonymous() bool { return c.AMQPAnonymous && !c.Founding.NoAnonymous }

func (c *Config) validateAMQP(m *mistakes) {
	if !c.HasAMQP() {
		return
	}
	if _, err := splitAddr(c.AMQP); err != nil {
		m.add("amqp", "%w", err)
	} else if c.AMQP == c.API || c.AMQP == c.HTTP || c.AMQP == c.Listen {
		m.add("amqp", "needs a port of its own: %s is that of --api, --http or --listen", c.AMQP)
	}
}
