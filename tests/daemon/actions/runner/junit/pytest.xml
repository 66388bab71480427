<?xml version="1.0" encoding="utf-8"?><testsuites name="pytest tests"><testsuite name="pytest" errors="2" failures="1" skipped="1" tests="6" time="0.419" timestamp="2026-12-30T07:04:35.125887+00:00" hostname="vm"><testcase classname="" name="test_broken" time="0.000"><error message="collection failure">ImportError while importing test module '/work/py/test_broken.py'.
Hint: make sure your test modules/packages have valid Python names.
Traceback:
/usr/lib/python3.11/importlib/__init__.py:126: in import_module
    return _bootstrap._gcd_import(name[level:], package, level)
           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
test_broken.py:1: in &lt;module&gt;
    import missing_module
E   ModuleNotFoundError: No module named 'missing_module'</error></testcase><testcase classname="test_cart" name="test_empty" time="0.001" /><testcase classname="test_cart.TestTotal" name="test_sum[2]" time="0.005" /><testcase classname="test_cart.TestTotal" name="test_sum[3]" time="0.004"><failure message="assert (3 + 1) == 3">self = &lt;test_cart.TestTotal object at 0x7fbfd91ddf10&gt;, price = 3

    @pytest.mark.parametrize("price", [2, 3])
    def test_sum(self, price):
&gt;       assert price + 1 == 3
E       assert (3 + 1) == 3

test_cart.py:16: AssertionError</failure></testcase><testcase classname="test_cart" name="test_saved" time="0.001"><error message="failed on setup with &quot;ConnectionError: no database&quot;">@pytest.fixture
    def database():
&gt;       raise ConnectionError("no database")
E       ConnectionError: no database

test_cart.py:6: ConnectionError</error></testcase><testcase classname="test_cart" name="test_discount" time="0.000"><skipped type="pytest.skip" message="later">/work/py/test_cart.py:23: later</skipped></testcase></testsuite></testsuites>