package sqs

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The archive of a topic is its history, whether an ArchivePolicy or ferry keep has made it. A label of the topic has
// the policy as it was written, because Terraform treats 30 and "30" as different.

const (
	attrArchive   = "ArchivePolicy"
	attrBeginning = "BeginningArchiveTime"
	archiveLabel  = sqsqueue.AttributeLabel + attrArchive

	maxArchiveDays = 365
	day            = 24 * time.Hour
)

// archivePolicies returns "" for the policy that means no archive.
func archivePolicies(text string) (string, error) {
	if snstopic.IsEmptyPolicy(text) {
		return "", nil
	}
	_, err := archiveDays(text)
	return text, err
}

func archiveDays(text string) (int, error) {
	p, err := parsePolicy[struct{ MessageRetentionPeriod json.Number }](text, "only MessageRetentionPeriod")
	if err != nil {
		return 0, err
	}
	days, err := parseNumber(p.MessageRetentionPeriod.String(), 1, maxArchiveDays)
	if err != nil {
		return 0, fmt.Errorf("MessageRetentionPeriod %w", err)
	}
	return days, nil
}

// requireHistories refuses an attribute before the cluster has histories.
func (c *call) requireHistories(attribute string) error {
	raised, err := c.conn.Internal().HasVersion(c.context(), api.VersionHistories)
	if err == nil && !raised {
		return invalid("%s needs machine version %d: finish the upgrade of all nodes", attribute, api.VersionHistories)
	}
	return err
}

// checkArchived returns why a topic cannot have an archive, or nil.
func (c *call) checkArchived(name string) error {
	if len(name) > api.MaxHistorySourceBytes {
		return invalid("%s: the name of a topic with an archive has at most %d bytes", attrArchive, api.MaxHistorySourceBytes)
	}
	return c.requireHistories(attrArchive)
}

// archive is what a user sees of the archive of a topic.
type archive struct {
	policy  string              // "": there is none
	days    int                 // of the policy
	history *client.HistoryInfo // nil also if the user has no right on it
}

// archiveOf reads the history of a topic. A user without a right on the history gets only the label.
func (c *call) archiveOf(t topic) (a archive, _ error) {
	if len(t.name) > api.MaxHistorySourceBytes {
		return a, nil
	}
	if days, err := archiveDays(t.attribute(attrArchive)); err == nil {
		a.policy, a.days = t.attribute(attrArchive), days
	}
	id, err := c.conn.Identity(c.context())
	if err != nil || (!id.WithoutUsers && !id.Rights.May(access.Any, client.HistoryName(t.name))) {
		return a, err
	}
	h, err := c.conn.History(c.context(), t.name)
	switch {
	case errors.Is(err, client.ErrNotFound), err == nil && !h.Settings.Exchange: // a queue may have the topic's name
		return archive{}, nil
	case err != nil:
		return archive{}, err
	}
	if days := int((h.Settings.For + day - 1) / day); days != a.days {
		a.policy, a.days = fmt.Sprintf(`{"MessageRetentionPeriod":"%d"}`, days), days
	}
	a.history = &h
	return a, nil
}

// beginningOf returns the time from which a history has every message, in the form of BeginningArchiveTime.
func beginningOf(h *client.HistoryInfo) string {
	from := h.Oldest
	if !h.WholeSince.IsZero() {
		from = h.WholeSince.Add(time.Millisecond)
	}
	if aged := time.Now().Add(-h.Settings.For); from.Before(aged) {
		from = aged
	}
	return from.UTC().Format("2006-01-02T15:04:05.000Z")
}

// addArchive adds the attributes of a topic's archive to those for GetTopicAttributes.
func (c *call) addArchive(t topic, all map[string]string) error {
	a, err := c.archiveOf(t)
	delete(all, attrArchive)
	if a.policy != "" {
		all[attrArchive] = a.policy
	}
	if a.history != nil {
		all[attrBeginning] = beginningOf(a.history)
	}
	return err
}

// setArchive makes or changes the history of a topic for a valid policy, and deletes it for "".
func (c *call) setArchive(t topic, policy string) error {
	a, err := c.archiveOf(t)
	if err != nil {
		return err
	}
	if policy == "" {
		return c.deleteArchive(t, a)
	}
	days, _ := archiveDays(policy)
	settings := client.HistorySettings{Exchange: true, Shared: true}
	if a.history != nil && !a.history.Settings.Shared { // ferry keep has given it sizes of its own
		settings = a.history.Settings
	}
	settings.For = time.Duration(days) * day
	if err := c.conn.Keep(c.context(), t.name, settings); err != nil {
		return err
	}
	return c.relabel(t, map[string]string{archiveLabel: policy}, nil)
}

func (c *call) deleteArchive(t topic, a archive) error {
	// Terraform sends an empty policy for each topic whose resource has none.
	if a.history != nil && !a.history.Settings.Shared && t.attribute(attrArchive) == "" {
		return invalid("%s: ferry keep has made the history of this topic, and only ferry keep --stop deletes it. To keep it, give the policy %s", attrArchive, a.policy)
	}
	// The label goes first, because that checks the right on the topic. A user who can only see the label must leave it.
	if a.policy == "" || a.history != nil {
		if err := c.relabel(t, nil, []string{archiveLabel}); err != nil || a.policy == "" {
			return err
		}
	}
	if err := c.conn.DeleteQueue(c.context(), client.HistoryName(t.name)); !errors.Is(err, client.ErrNotFound) {
		return err
	}
	return nil
}

// ensureArchive is for CreateTopic. It adds a missing archive, so that a repeat finishes an interrupted call. Without
// a policy it accepts any archive, so that ferry keep breaks no program.
func (c *call) ensureArchive(t topic, policy string) error {
	if policy == "" {
		return nil
	}
	a, err := c.archiveOf(t)
	days, _ := archiveDays(policy)
	switch {
	case err != nil:
		return err
	case a.policy == "":
		return c.setArchive(t, policy)
	case a.days != days:
		return errOtherTopic(archiveLabel)
	}
	return nil
}

// checkNoArchive is for DeleteTopic.
func (c *call) checkNoArchive(t topic) error {
	a, err := c.archiveOf(t)
	if err == nil && a.policy != "" {
		return wire.InvalidState.Errorf("Invalid state: Cannot delete a topic with an ArchivePolicy: first delete %s, by the policy {} or by ferry keep --stop. Its messages are then deleted permanently", client.HistoryName(t.name))
	}
	return err
}
