// Keeps a live log scrolled to the end.

import { useEffect, useRef, useState } from "../components.js";

const END_PX = 48; // within this distance, the page counts as scrolled to the end

/**
 * Follow the end of a growing page while `isRunning`. Scrolling up pauses this, and scrolling back to the end resumes
 * it. Return `[isFollowing, scrollToEnd]`.
 */
export function useAutoScroll(isRunning, startAtEnd) {
  const [isFollowing, setIsFollowing] = useState(startAtEnd);
  const isAtEnd = useRef(startAtEnd); // updated before the next render, which may also change the height
  const scrollToEnd = () => {
    isAtEnd.current = true;
    scrollTo(0, document.documentElement.scrollHeight);
  };
  useEffect(() => {
    if (!isRunning) return undefined;
    let previousY = scrollY;
    let height = document.documentElement.scrollHeight;
    const onScroll = () => {
      const newHeight = document.documentElement.scrollHeight;
      const distanceToEnd = newHeight - innerHeight - scrollY;
      // Re-rendering also shifts the page slightly. A user scrolls further, or without a change in height.
      const isUserScroll = previousY - scrollY > (newHeight === height ? 0 : END_PX);
      if (distanceToEnd <= END_PX || isUserScroll) isAtEnd.current = distanceToEnd <= END_PX;
      [previousY, height] = [scrollY, newHeight];
      setIsFollowing(isAtEnd.current);
    };
    const resizeObserver = new ResizeObserver(() => isAtEnd.current && scrollToEnd());
    resizeObserver.observe(document.body);
    addEventListener("scroll", onScroll, { passive: true });
    return () => {
      resizeObserver.disconnect();
      removeEventListener("scroll", onScroll);
    };
  }, [isRunning]);
  return [isFollowing, scrollToEnd];
}
