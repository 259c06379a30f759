"""Users with a password: what their roles allow, and nothing else."""

import os
import pickle
from unittest import mock

from cluster import RUN, ClusterTest, ensure_keyspace, kv

import meridian

USER = f"user-{RUN}"


class Users(ClusterTest):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        ensure_keyspace("orders")
        kv("user", "create", USER, "--role", "reader")
        kv("user", "password", USER, "--from", __file__, "--allow-anonymous")
        with open(__file__, encoding="utf-8") as file:
            cls.password = file.readline().rstrip("\n")

    password: str

    def test_a_user_may_do_what_their_role_allows(self) -> None:
        client = self.connect(user=USER, password=self.password)
        self.assertFalse(client.get(self.key()))
        with self.assertRaises(meridian.MeridianError) as caught:
            client.put(self.key(), "x")
        self.assertEqual(caught.exception.reason, "PERMISSION_DENIED")

    def test_a_pickled_part_takes_its_password_from_the_worker(self) -> None:
        key = self.key()
        self.connect().put(key, "x")
        with self.connect(user=USER, password=self.password).parts(prefix=key) as parts:
            pickled = pickle.dumps(parts)
            self.assertNotIn(self.password.encode(), pickled)
            with self.assertRaisesRegex(ValueError, "KV_PASSWORD_FILE"):
                list(pickle.loads(pickled).rows())
            with mock.patch.dict(os.environ, KV_PASSWORD_FILE=__file__):
                self.assertEqual([row.value for row in pickle.loads(pickled).rows()], [b"x"])

    def test_a_wrong_password_is_told_at_once(self) -> None:
        with self.assertRaises(meridian.MeridianError) as caught:
            self.connect(user=USER, password="guessed")
        self.assertEqual(caught.exception.reason, "LOGIN_FAILED")

    def test_a_name_without_a_password_is_a_mistake(self) -> None:
        with self.assertRaises(TypeError):
            self.connect(user=USER)
