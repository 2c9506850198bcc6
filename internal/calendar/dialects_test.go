package calendar

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheErrorForAnotherDialectShowsOurSpelling(t *testing.T) {
	for cron, want := range map[string]string{
		"0 30 3 * * *":                 `write "30 3 * * *". There is no field for seconds`,
		"*/10 * * * * *":               "give an interval such as 10s",
		"0 15 10 ? * MON-FRI *":        `write "15 10 ? * MON-FRI". There is no field for the year`,
		"0 12 * * ? *":                 `write "0 12 * * ?". There is no field for the year`,
		"0 12 1 1 * 2030":              `write "0 12 1 1 *". There is no field for the year`,
		"0 0 9 ? * 2-6":                "Day 1 of the week is Monday",
		"0 3 * * * Europe/Berlin":      `write "0 3 * * *", and give the time zone separately, as in --zone Europe/Berlin`,
		"CRON_TZ=Asia/Tokyo 0 3 * * *": "--zone Asia/Tokyo",
		"@daily UTC":                   `write "@daily", and give`,
		"0 18 * * 5L":                  `write "0 18 * * 5#L". Day 1 of the week is Monday`,
		"0 0 18 * JUL FRIL UTC":        `write "0 18 * JUL FRI#L", and give`,
		"0 3 * * * /bin/backup":        "needs 5 fields and has 6",
	} {
		_, err := New(cron, "", 0)
		require.ErrorContains(t, err, want, cron)
	}
	now := at(t, "2027-01-01T00:00:00Z")
	require.Equal(t, at(t, "2027-01-29T18:00:00Z"), must(t, "0 18 * * 5#L", "", 0).Next(now, now))
}
