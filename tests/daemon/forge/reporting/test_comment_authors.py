"""Tests how Coterie finds out which account writes its comments."""

from unittest.mock import AsyncMock, Mock

import pytest

from coterie.forge.client.responses import ApiError, ApiResponse, RateLimited
from coterie.forge.reporting.comment_authors import fetch_login


async def test_a_rate_limit_is_not_taken_for_a_token_without_a_login() -> None:
    response = ApiResponse(403, "https://forge.example/user")
    api = Mock(get=AsyncMock(side_effect=[ApiError("denied", "", response), RateLimited("limited", 60, response)]))
    assert await fetch_login(api) == ""
    with pytest.raises(RateLimited):
        await fetch_login(api)
