# SPDX-License-Identifier: Apache-2.0
"""What the system tests share."""

import pytest

pytest.register_assert_rewrite("support.harness")
