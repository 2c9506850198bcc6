package config

// HasAMQP reports whether the node serves AMQP.
func (c *Config) HasAMQP() bool { return c.AMQP != "" && c.AMQP != HTTPOff }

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
