# Prints the lines of each hold of $key that covered the time $at. See docs/operate/elections.md.
#
#   jq -cs --arg key KEY --arg at TIME -f holder.jq record.jsonl

# Times are compared as text, so they must have the form of the record's.
def with_milliseconds:
  if test("^[0-9-]{10}T[0-9:]{8}Z$") then .[:19] + ".000Z"
  elif test("^[0-9-]{10}T[0-9:]{8}[.][0-9]{3}Z$") then .
  else error("write the time in UTC, as in 2027-01-31T10:00:00Z or 2027-01-31T10:00:00.250Z")
  end;

# A gap lists the holds that exist at its end. A hold that a later gap does not list has ended unseen.
def with_missing_end($gaps):
  last as $last
  | . + [
      first($gaps[] | select($last.event != "ended" and .shard == $last.shard and .revision > $last.revision))
      | {timestamp, event: "ended", reason: "unknown: at some time before this gap"}
    ];

($at | with_milliseconds) as $at
| map(select(.event == "gap")) as $gaps
| map(select(.key == $key))
| group_by(.token)[]
| with_missing_end($gaps)
| select(any(.since and .since <= $at) and all(.event != "ended" or .timestamp > $at))
# A `held` line says something new only if the grant is missing.
| .[0], (.[1:][] | select(.event != "held"))
| del(.level, .key, .shard, .revision, .target)
