package api

// SettingSet names fields of QueueSettings.
type SettingSet uint32

const (
	SettingMaxMessages SettingSet = 1 << iota
	SettingMaxBytes
	SettingOverflow
	SettingFailureLimit
	SettingLease
	SettingDLQMessages
	SettingDLQBytes
	SettingTTL
	SettingExpiredDead
	SettingRetry
	SettingRetryBase
	SettingRetryMax
	SettingRetryFactor
	SettingStarvationGuard
	SettingGroupFailure
	SettingGroupBatch
	SettingExclusive
	SettingFair
	SettingDedup
	SettingDedupCapacity
	SettingBreaker
	SettingDispatchRate
	SettingDispatchBurst

	// AllSettings makes a change replace all settings.
	AllSettings = SettingDispatchBurst<<1 - 1
)

// QueueChange changes the settings and options of a queue that it names. The state machine uses its
// methods, so their results change only with the machine version.
type QueueChange struct {
	Settings QueueSettings // a zero field stays as it is, unless it is in Named
	Named    SettingSet
	Options  OptionsChange `body:"required"`
}

// SettingsFrom returns the settings after the change. Unless it names them, the capacity is removed with
// its window, and a burst that was derived from the rate follows the rate.
func (c *QueueChange) SettingsFrom(was QueueSettings) QueueSettings {
	s, set := was, &c.Settings
	changeField(&s.MaxMessages, set.MaxMessages, c.Named&SettingMaxMessages)
	changeField(&s.MaxBytes, set.MaxBytes, c.Named&SettingMaxBytes)
	changeField(&s.Overflow, set.Overflow, c.Named&SettingOverflow)
	changeField(&s.FailureLimit, set.FailureLimit, c.Named&SettingFailureLimit)
	changeField(&s.LeaseMs, set.LeaseMs, c.Named&SettingLease)
	changeField(&s.DLQMessages, set.DLQMessages, c.Named&SettingDLQMessages)
	changeField(&s.DLQBytes, set.DLQBytes, c.Named&SettingDLQBytes)
	changeField(&s.TTLMs, set.TTLMs, c.Named&SettingTTL)
	changeField(&s.ExpiredDead, set.ExpiredDead, c.Named&SettingExpiredDead)
	changeField(&s.Retry, set.Retry, c.Named&SettingRetry)
	changeField(&s.RetryBaseMs, set.RetryBaseMs, c.Named&SettingRetryBase)
	changeField(&s.RetryMaxMs, set.RetryMaxMs, c.Named&SettingRetryMax)
	changeField(&s.RetryFactor, set.RetryFactor, c.Named&SettingRetryFactor)
	changeField(&s.StarvationGuard, set.StarvationGuard, c.Named&SettingStarvationGuard)
	changeField(&s.GroupFailure, set.GroupFailure, c.Named&SettingGroupFailure)
	changeField(&s.GroupBatch, set.GroupBatch, c.Named&SettingGroupBatch)
	changeField(&s.Exclusive, set.Exclusive, c.Named&SettingExclusive)
	changeField(&s.Fair, set.Fair, c.Named&SettingFair)
	changeField(&s.DedupMs, set.DedupMs, c.Named&SettingDedup)
	changeField(&s.Breaker, set.Breaker, c.Named&SettingBreaker)
	changeField(&s.DispatchRate, set.DispatchRate, c.Named&SettingDispatchRate)
	s = s.WithQuota(c.Options.Set.Rules.DispatchQuota)
	if s.DedupMs == 0 {
		s.DedupCapacity = 0
	}
	derived := was.DispatchBurst == max(1, was.DispatchRate/10)
	if s.DispatchRate != was.DispatchRate && (s.DispatchRate == 0 || derived) {
		s.DispatchBurst = 0
	}
	changeField(&s.DedupCapacity, set.DedupCapacity, c.Named&SettingDedupCapacity)
	changeField(&s.DispatchBurst, set.DispatchBurst, c.Named&SettingDispatchBurst)
	return s
}

// OptionsFor returns the change of the options. An overflow policy also governs the limits of ready
// messages, unless the change names RefuseWhenFull too. These limits cannot drop a new message, so they
// refuse it under OverflowDropNew. A subscription has no such limits.
//
// A dead-letter route without a key keeps that of was, unless the change also removes the route. A key
// for the default exchange is not kept: it names a queue, which the user may have no right to see.
func (c *QueueChange) OptionsFor(subscription bool, was DeadLetterRoute) OptionsChange {
	o := c.Options
	if r := &o.Set.Rules.DeadLetterRoute; r.Exchange != "" && !r.HasKey && was.Exchange != "" && o.RemoveRules&RuleDeadLetterRoute == 0 {
		r.HasKey, r.Key = was.HasKey, was.Key
	}
	switch {
	case subscription, o.Set.Rules.RefuseWhenFull, o.RemoveRules&RuleRefuseWhenFull != 0:
	case c.Settings.Overflow == OverflowDropOldest:
		o.RemoveRules |= RuleRefuseWhenFull
	case c.Settings.Overflow == OverflowDropNew, c.Named&SettingOverflow != 0:
		o.Set.Rules.RefuseWhenFull = true
	}
	return o
}

// NamesSettings reports whether the change names a field of QueueSettings.
func (c *QueueChange) NamesSettings() bool { return c.Named != 0 || c.Settings != QueueSettings{} }

// Known reports whether this build knows all fields in the set.
func (s SettingSet) Known() bool { return s&^AllSettings == 0 }

// changeField sets a field if the new value is not zero, or if the field is named.
func changeField[T comparable, Set RuleSet | SettingSet](field *T, set T, named Set) {
	var zero T
	if set != zero || named != 0 {
		*field = set
	}
}
