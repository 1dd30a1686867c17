"""Makes each call with grpcio, as the tenant `red`. Arguments: the gateway's address, and a token."""

import sys
from pathlib import Path

import grpc
import leasehold_pb2 as pb
import leasehold_pb2_grpc

credentials = grpc.composite_channel_credentials(
    grpc.ssl_channel_credentials(Path("cert.pem").read_bytes()),
    grpc.access_token_call_credentials(sys.argv[2]),
)
channel = grpc.secure_channel(sys.argv[1], credentials, [("grpc.enable_http_proxy", 0)])
locks = leasehold_pb2_grpc.LocksStub(channel)


def refusal(call, request, timeout=30):
    try:
        call(request, timeout=timeout)
    except grpc.RpcError as error:
        return error.code().name, dict(error.trailing_metadata()).get("leasehold-code")
    raise AssertionError(f"{request} was not refused")


watch = locks.Watch(pb.WatchRequest(prefix="red/"), timeout=60)
assert next(watch).cursor
grant = locks.Acquire(pb.AcquireRequest(key="red/k", ttl={"seconds": 60}, value=b"me"))
event = next(message for message in watch if message.events).events[0]
assert (event.kind, event.token) == (pb.Event.KIND_GRANTED, grant.token)
assert locks.Renew(pb.RenewRequest(handle=grant.handle)).valid_for.seconds == 53
assert locks.Get(pb.GetRequest(key="red/k")).holders[0].value == b"me"
assert [key.key for key in locks.List(pb.ListRequest(prefix="red/")).keys] == ["red/k"]
assert refusal(locks.Acquire, pb.AcquireRequest(key="red/k", wait={})) == ("ABORTED", "held")
assert refusal(locks.Acquire, pb.AcquireRequest(key="red/k"), 0.1)[0] == "DEADLINE_EXCEEDED"
assert refusal(locks.Get, pb.GetRequest(key="blue/k")) == ("PERMISSION_DENIED", "permission_denied")
locks.Release(pb.ReleaseRequest(handle=grant.handle))
assert refusal(locks.Renew, pb.RenewRequest(handle=grant.handle)) == ("NOT_FOUND", "lease_dead")

observed = locks.Observe(pb.ObserveRequest(name="red/e"), timeout=60)
assert not next(observed).HasField("leader")
leader = locks.Campaign(pb.CampaignRequest(name="red/e", ttl={"seconds": 60}, value=b"a"))
assert next(observed).leader.token == leader.token
locks.Proclaim(pb.ProclaimRequest(handle=leader.handle, value=b"b"))
assert next(observed).leader.value == b"b"
locks.Release(pb.ReleaseRequest(handle=leader.handle))
assert not next(observed).HasField("leader")
print("done")
