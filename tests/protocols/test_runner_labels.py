"""Tests the meaning of hosted runners' labels."""

import pytest

from coterie_protocols.runner_labels import is_x64_label, resolve_provider_label


@pytest.mark.parametrize(
    ("label", "implied"),
    [
        ("blacksmith", "ubuntu-latest"),
        ("blacksmith-4vcpu-ubuntu-2404", "ubuntu-24.04"),
        ("blacksmith-32vcpu-ubuntu-2204-arm", "ubuntu-22.04-arm"),
        ("depot-ubuntu-latest", "ubuntu-latest"),
        ("depot-ubuntu-22.04-16,dagger=0.18", "ubuntu-22.04"),
        ("depot-ubuntu-24.04-arm-small", "ubuntu-24.04-arm"),
        ("warp-ubuntu-2404-x64-8x;snapshot.key=a-arm", "ubuntu-24.04"),
        ("warp-ubuntu-latest-arm64-2x", "ubuntu-24.04-arm"),
        ("ubicloud-standard-2", "ubuntu-latest"),
        ("ubicloud-standard-4-arm-ubuntu-2204", "ubuntu-22.04-arm"),
    ],
)
def test_a_providers_label_implies_a_version_and_an_architecture(label: str, implied: str) -> None:
    assert resolve_provider_label(label) == implied
    assert is_x64_label(label) == (not implied.endswith("-arm"))


@pytest.mark.parametrize(
    "label",
    ["blacksmith-4vcpu-windows-2025", "blacksmith-6vcpu-macos-15", "depot-macos-14", "ubicloud-gpu", "warp", "depot"],
)
def test_other_labels_imply_nothing(label: str) -> None:
    assert resolve_provider_label(label) == label
    assert not is_x64_label(label)
