<?xml version="1.0" encoding="UTF-8"?>
<testsuites tests="5" failures="2" skipped="1">
	<testsuite name="example.org/cart" tests="5" failures="2" errors="0" id="0" hostname="vm" skipped="1" time="0.004" timestamp="2026-12-30T07:09:35Z">
		<testcase name="TestEmpty" classname="example.org/cart" time="0.000"></testcase>
		<testcase name="TestSum" classname="example.org/cart" time="0.000">
			<failure message="Failed"></failure>
		</testcase>
		<testcase name="TestSum/one" classname="example.org/cart" time="0.000"></testcase>
		<testcase name="TestSum/two" classname="example.org/cart" time="0.000">
			<failure message="Failed"><![CDATA[    cart_test.go:8: got 4, want 3]]></failure>
		</testcase>
		<testcase name="TestDiscount" classname="example.org/cart" time="0.000">
			<skipped message="Skipped"><![CDATA[    cart_test.go:10: later]]></skipped>
		</testcase>
	</testsuite>
</testsuites>
