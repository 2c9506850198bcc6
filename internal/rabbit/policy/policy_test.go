package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/transport/api"
)

func TestEverySettingKeyNamesItsField(t *testing.T) {
	for _, key := range SettingKeys {
		assert.NotNil(t, SettingValue(key, api.QueueSettings{}, api.QueueRules{}), key)
	}
	assert.Nil(t, SettingValue(TTL, api.QueueSettings{}, api.QueueRules{}))
}
