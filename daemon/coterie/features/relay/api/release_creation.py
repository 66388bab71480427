"""Publishes a new release on Gitea and Forgejo under exactly the tag that the relay has checked.

They keep the entry of a deleted release, which no API shows, and reuse it for any other spelling of its tag. A request
for `V1` would then create the tag `v1`.
"""

from functools import partial
from http import HTTPStatus

import httpx

from coterie.actions.runner.service.http import Response, build_json_response
from coterie.features.relay.api.api_writes import Fields
from coterie.features.relay.api.edit_recording import EditRecorder
from coterie.features.relay.grant import RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import read_json
from coterie.forge.client.responses import ApiError


async def publish_with_new_tag(rules: RefRules, checked: Fields) -> Response:
    """Create a release and its tag, and record each step. Raise RelayError or UserError if the outcome is unknown."""
    tag, target = checked["tag_name"], checked["target_commitish"]

    async def write(method: str, path: str, fields: Fields) -> Response:
        return await EditRecorder(rules).forward(path, fields, partial(_send, rules, method, path, fields))

    if message := checked.get("tag_message"):  # a draft would lose it
        response = await write("POST", "/tags", {"tag_name": tag, "target": target, "message": message})
        if not httpx.codes.is_success(response.status):
            return response
        return await write("POST", "/releases", {**checked, "target_commitish": ""})
    response = await write("POST", "/releases", {**checked, "draft": True})
    if not httpx.codes.is_success(response.status):
        return response
    draft = await read_json(response)
    if not isinstance(draft.get("id"), int) or "tag_name" not in draft:
        raise RelayError("the forge did not describe the new release; check whether it has left a draft", 502)
    path = f"/releases/{draft['id']:d}"
    if draft["tag_name"] == tag:
        response = await write("PATCH", path, {"tag_name": tag, "target_commitish": target, "draft": False})
    else:
        message = f"the forge takes the tag {tag} for {draft['tag_name']}; use that spelling or another name"
        response = build_json_response({"message": message}, HTTPStatus.CONFLICT)
    if httpx.codes.is_success(response.status):
        return Response(HTTPStatus.CREATED, response.headers, response.body)
    await write("DELETE", path, {})
    return response


async def _send(rules: RefRules, method: str, path: str, fields: Fields) -> Response:
    """Return a rejection as a response, for which the records of the write are withdrawn."""
    try:
        response = await rules.create_api().send(method, f"/repos/{rules.grant.repository.full_name}{path}", fields)
    except ApiError as error:
        if not httpx.codes.is_client_error(error.status):
            raise
        return build_json_response({"message": error.message}, error.status)
    return Response(response.status, {"content-type": "application/json"}, response.body)
